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

// controls returns the Controls of this daemon. They work once the API is up.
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

// joinCommand creates a token and returns the command that another machine joins with. Without
// ShowToken it returns the command that creates a token.
func (n *Node) joinCommand(ctx context.Context, r *replica) (string, error) {
	if !n.cfg.ShowToken {
		return "sudo moot token create   (then run the printed command on the other machine)", nil
	}
	pin, err := r.identity.Pin()
	if err != nil {
		return "", err
	}
	token, _, err := r.tokens.Create(ctx, pin, firstTokenTTL, 0, "created with the cluster")
	if err != nil {
		return "", errors.Join(errors.New("create join token"), err)
	}
	return fmt.Sprintf("echo %s | sudo moot up --join %s --token-file -   (for %s; later: moot token create)", token.Text(), n.cfg.peerAddr(), firstTokenTTL), nil
}
