package main

import (
	"context"
	"encoding/json"
	"os"
	"syscall"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"
)

const (
	leaderPoll    = time.Second
	leaderTimeout = 5 * time.Second
)

// followLeader waits until node is Moot's leader. When it loses the leadership, or that is unknown,
// the process re-executes itself. Upstream's controllers can run only once per process, and the
// kubelet would delay the restart of a container that exits often.
func followLeader(api rest.Interface, node string) {
	klog.InfoS("Waiting until this node leads", "node", node)
	awaitLeading(api, node, true)
	klog.InfoS("This node leads", "node", node)
	go func() {
		awaitLeading(api, node, false)
		klog.InfoS("This node does not lead any more", "node", node)
		klog.Flush()
		klog.Fatalf("start again: %v", syscall.Exec("/proc/self/exe", os.Args, os.Environ()))
	}()
}

func awaitLeading(api rest.Interface, node string, want bool) {
	tick := time.NewTicker(leaderPoll)
	defer tick.Stop()
	for ; ; <-tick.C {
		var status struct{ Leader string }
		data, err := api.Get().AbsPath("/moot/status").Timeout(leaderTimeout).DoRaw(context.Background())
		if err == nil {
			err = json.Unmarshal(data, &status)
		}
		if err != nil {
			klog.ErrorS(err, "Cannot read /moot/status")
		}
		if (status.Leader == node) == want {
			return
		}
	}
}
