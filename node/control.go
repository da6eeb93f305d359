package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/pki/rotation"
)

const firstTokenTTL = 24 * time.Hour

// controls returns the Controls of this daemon. They work once the API is up.
func (n *Node) controls(keys *pki.Bundle, r *replica, m *datadir.Membership, rotation *rotation.Runner) *control.Controls {
	return &control.Controls{
		Cluster: &departure{n: n, keys: keys, replica: r, member: m},
		Store:   r.db, Tokens: r.tokens, Rotation: rotation,
		Pin: r.identity.Pin, Address: n.cfg.PeerAddr(),
		ID: keys.Cluster, Node: m.Name, PKIDir: n.cfg.PKIDir(), SpoolDir: n.cfg.DataDir,
		Settings: m.Settings(),
	}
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
	return fmt.Sprintf("echo %s | sudo moot up --join %s --token-file -   (for %s; later: moot token create)", token.Text(), n.cfg.PeerAddr(), firstTokenTTL), nil
}
