// Package testbed runs clusters of real moot processes on one machine and injects faults.
//
// Each node is a small machine. It has separate network, mount, pid, uts, ipc and cgroup
// namespaces, and a separate root directory, /run, /dev/pts, bpffs and cgroup subtree. Its init
// process is this binary, started again under another name. The init process reaps orphans and runs
// the daemon like a service manager with Type=notify and KillMode=process. Nodes are attached to a
// bridge in a separate network namespace without an uplink. They can reach only each other, the
// bridge, registries started by RegistryUp and machines created by Machine.
//
// The package drives the built binaries from outside and imports no other package of this module.
// The state of a cluster is one file, <dir>/state.json. It is replaced atomically, and each
// resource is recorded before it is created, so Down works after any command has crashed. A process
// is identified by its pid and start time, so a reused pid is never signalled.
//
// A cluster of several nodes is created as a user would do it: the first daemon creates the
// cluster, and the others join with a token from a member.
//
// The faults are:
//
//   - Kill kills only the daemon, and Stop asks it to shut down.
//   - StallDaemon stops only the daemon, until ContinueDaemon.
//   - Crash kills every process of a node and removes its link.
//   - Pause freezes a node.
//   - Cut partitions two sets of nodes. CutOneWay drops the frames in one direction only.
//   - Lose drops some of a node's frames, Delay delays them, and Unplug disconnects the node.
//   - Fill, SlowDown and StallDisk affect nodes that have a separate disk, see [Config.Disk].
//
// After Crash, the node's disk includes the page cache: writes that were never fsynced are still
// there, although a real power loss may lose them. The store's own tests cover that case.
//
// The package starts no goroutine that outlives a call. It refuses to touch processes, cgroups,
// mounts and namespaces that it did not create.
package testbed
