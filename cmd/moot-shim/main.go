// Command moot-shim is the small second binary of a node: what the container
// runtime executes several times for every pod, kept apart from the daemon
// because a start of the daemon's large binary costs several times as much.
//
// By the way it is started it is:
//
//   - containerd-shim-runc-v2, by that name: the process that stays with a pod's
//     containers, so that they outlive the daemon.
//   - the pod network plugin, with CNI_COMMAND set.
//   - moot-wireguard, by that name: the process that encrypts packets between nodes
//     where the kernel cannot.
//   - moot-fence, by that name: the process that stops pods when their run lease ends.
//
// The daemon carries it inside and unpacks it; nobody installs it by hand.
package main

import (
	"fmt"
	"os"

	"github.com/mootkube/moot/cmd/moot-shim/helper"
)

func main() {
	if !helper.Run() {
		fmt.Fprintln(os.Stderr, "moot-shim: containerd runs this by the name containerd-shim-runc-v2, or with CNI_COMMAND set")
		os.Exit(2)
	}
}
