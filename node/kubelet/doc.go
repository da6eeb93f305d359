// Package kubelet runs the upstream kubelet inside the daemon.
//
// The kubelet's configuration is built from a [Config] in three layers: the settings that this node
// needs (sockets, certificates, cluster DNS), tuning for fast pod starts, and the user's
// --kubelet-arg. [Kubelet.Run] passes it to upstream's entry point and blocks.
//
// The kubelet expects to be a separate process. When something is missing it logs, exits and relies
// on a supervisor to restart it. Inside the daemon that would stop the API server too. There are
// three protections:
//
//   - [Preflight] checks in advance for the conditions that make the kubelet exit.
//   - A [CrashLoopLimiter] notices when earlier starts crashed anyway. It refuses the next
//     start and reports the last error that the kubelet logged.
//   - The kubelet's API clients are disabled when Run returns. Goroutines that upstream never
//     stops then cannot report a node or pod as failed while the daemon shuts down.
//
// These are the places where v1.37 exits the process, and what covers each:
//
//   - server.go, kubelet API cannot listen or loses its listener: preflight (port)
//   - server.go, podresources and pods sockets: preflight (directory, path length)
//   - kubelet.go, modules fail to initialise (data directories, out-of-memory
//     watcher): preflight (directories); a missing /dev/kmsg is created
//   - kubelet.go, cAdvisor does not start: preflight (cgroups), then the limiter
//   - kubelet.go, node information is unavailable: limiter
//   - kubelet.go, container manager does not start (sysctls not writable, cgroup
//     controllers missing, state files unreadable): preflight, then the limiter
//   - kuberuntime_manager.go, credential provider configuration: limiter
//   - allocation_manager.go, panic on an unreadable state file: preflight
//   - certificate/transport.go, expired client certificate: not reached, because
//     the kubelet's own certificate rotation is off
//
// Run reserves memory for the daemon (reserve.go), and keeps substitutes from using up the memory
// of other pods (substitutes.go).
//
// Run owns a readiness watch and upstream's goroutines. Upstream's server and status loops cannot
// be stopped, so a process can call Run only once. Containers keep running when it returns.
//
// Upstream sets these host sysctls when it starts: vm.overcommit_memory, vm.panic_on_oom,
// kernel.panic, kernel.panic_on_oops, kernel.keys.root_maxkeys and kernel.keys.root_maxbytes. They
// are not namespaced; see [Sysctls].
package kubelet
