package node

import (
	"context"
	"path/filepath"

	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/volume"
)

func (n *Node) volumeComponent(keys *pki.Bundle) (component, error) {
	cfg := volume.DefaultConfig()
	cfg.NodeName, cfg.Kubeconfig, cfg.Log = n.cfg.NodeName, keys.Volume, n.log
	cfg.Dir = filepath.Join(n.cfg.DataDir, "volumes")
	provisioner, err := volume.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: "volumes", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // PersistentVolumeClaims wait for the provisioner anyway
		return provisioner.Run(ctx)
	}}, nil
}
