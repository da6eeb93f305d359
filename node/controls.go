package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/pki/rotation"
)

const firstTokenTTL = 24 * time.Hour

// controls are what the commands of an operator work on, once there is an API.
func (n *Node) controls(keys *pki.Bundle, r *replica, m *membership, rotation *rotation.Runner) *Controls {
	return &Controls{
		Cluster: &departure{n: n, keys: keys, replica: r, member: m},
		Store:   r.db, Tokens: r.tokens, Rotation: rotation,
		Pin: r.identity.Pin, Address: n.cfg.peerAddr(),
		ID: keys.Cluster, Node: m.Name, PKIDir: n.cfg.pkiDir(), SpoolDir: n.cfg.DataDir,
		Settings: m.settings(),
	}
}

func (m *membership) settings() join.Settings {
	return join.Settings{ClusterCIDR: m.ClusterCIDR, ServiceCIDR: m.ServiceCIDR, ClusterDomain: m.ClusterDomain, Kubernetes: m.Kubernetes}
}

// joinCommand makes a token and the command another machine joins with, or is
// the command that makes them.
func (n *Node) joinCommand(ctx context.Context, r *replica) (string, error) {
	if !n.cfg.ShowToken {
		return "sudo moot token create   (and on the other machine what it prints)", nil
	}
	pin, err := r.identity.Pin()
	if err != nil {
		return "", err
	}
	token, _, err := r.tokens.Create(ctx, pin, firstTokenTTL, 0, "made when the cluster began")
	if err != nil {
		return "", errors.Join(errors.New("make join token"), err)
	}
	return fmt.Sprintf("echo %s | sudo moot up --join %s --token-file -   (for %s; later: moot token create)", token.Text(), n.cfg.peerAddr(), firstTokenTTL), nil
}
