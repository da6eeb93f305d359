package once

import (
	"fmt"
	"slices"

	"github.com/mootkube/moot/node/fence"
)

// ReleaseStopped frees the identities of all pods without processes, for a machine that shuts down.
// It fails if a pod still has processes. The kubelet must have stopped.
func (l *Locks) ReleaseStopped() error {
	err := l.update(func(s *fence.State) {
		s.Pods = slices.DeleteFunc(s.Pods, func(p fence.Pod) bool { return !p.Cgroup.Populated() })
	})
	if left := l.current().Pods; err == nil && len(left) > 0 {
		return fmt.Errorf("pod %s still has processes", left[0].Identity)
	}
	return err
}
