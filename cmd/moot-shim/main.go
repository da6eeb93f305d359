// Command moot-shim is a node's small second binary. The container runtime executes it several
// times for every pod, and starting the large daemon binary would cost several times as much.
//
// Its role depends on how it is started:
//
//   - as containerd-shim-runc-v2, it keeps a pod's containers running without the daemon.
//   - with CNI_COMMAND set, it is the pod network plugin.
//   - as moot-wireguard, it encrypts packets between nodes if the kernel lacks WireGuard.
//   - as moot-fence, it stops pods when their run lease ends.
//
// The daemon embeds and unpacks it; nobody installs it by hand.
package main

import (
	"fmt"
	"os"

	"github.com/mootkube/moot/node/shim"
)

func main() {
	if !shim.Run() {
		fmt.Fprintln(os.Stderr, "moot-shim: containerd runs this by the name containerd-shim-runc-v2, or with CNI_COMMAND set")
		os.Exit(2)
	}
}
