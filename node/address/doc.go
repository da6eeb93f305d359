// Package address determines the address at which other machines reach a node. [Host] chooses it,
// and [Watcher] monitors it while the daemon runs.
//
// A node keeps its address as long as an interface has it. If none has, a dummy interface (the
// stand-in) gets the address, because local pods and the API need it even while a cable is
// unplugged. If the machine gets another address instead, the watcher returns a [ChangedError], and
// the daemon restarts with the new address.
//
// Goroutines: [Watcher.Run] starts a few for netlink messages. They end with it.
package address
