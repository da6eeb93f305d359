package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
)

// FreezePod makes a pod impossible to kill, as hung storage does, until its node crashes or
// reboots. It returns [errors.ErrUnsupported] without the cgroup v1 freezer, because the v2 freezer
// lets SIGKILL through.
func (c *Cluster) FreezePod(ctx context.Context, node, uid string) error {
	return c.withNode(node, func(s *state, _ *nodeState) error {
		files, err := podFreezers(s.ID, node, uid+"/*") // the fence thaws the pod's own cgroup
		if err == nil && len(files) == 0 {
			err = errors.New("it has no containers")
		}
		for _, file := range files {
			if err == nil {
				err = writeCgroup(file, "FROZEN")
			}
			if err == nil {
				err = waitFileContains(ctx, file, "FROZEN")
			}
		}
		if err != nil {
			return fmt.Errorf("freeze pod %s on %s: %w", uid, node, err)
		}
		return nil
	})
}

// thawPods thaws all pods of a node, whether FreezePod or the fence froze them.
func thawPods(id, node string) error {
	files, err := podFreezers(id, node, "*")
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	containers, _ := podFreezers(id, node, "*/*") // it fails like the first call
	for _, file := range append(files, containers...) {
		if err := writeCgroup(file, "THAWED"); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("thaw pod: %w", err)
		}
	}
	return nil
}

// podFreezers lists the freezer.state files that match a pattern, which starts with a pod's UID.
func podFreezers(id, node, uid string) ([]string, error) {
	hs, err := hierarchies()
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(hs, func(h hierarchy) bool { return h.Options == "freezer" })
	if i < 0 {
		return nil, errors.ErrUnsupported
	}
	var files []string
	for _, class := range []string{"", "burstable", "besteffort"} {
		found, err := filepath.Glob(filepath.Join(hs[i].node(id, node), "kubepods", class, "pod"+uid, "freezer.state"))
		if err != nil {
			return nil, err
		}
		files = append(files, found...)
	}
	return files, nil
}
