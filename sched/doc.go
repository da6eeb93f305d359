// Package sched does the leader's work. It runs upstream's controllers and scheduler, and Moot's
// own controllers. Those are in the packages nodes, services and scaler.
// README.md says which file does what.
//
// # Tenures
//
// [Run] is one tenure. It owns the goroutines that it starts and builds all options anew,
// so a process can call it repeatedly, one tenure at a time. The caller elects the leader. Run
// rejects arguments that enable upstream's leader election or that would let a controller bypass
// the tenure's API proxy.
//
// All requests of a tenure reach the API server through that proxy, which listens on a loopback
// address that no other tenure uses. When the tenure ends, the proxy is revoked first and its
// connections are reset. After that not even a goroutine that hangs and wakes up later can write to
// the store. Only then are the controllers asked to stop. The proxy also closes by itself when the
// process was paused for longer than Config.MaxPause. [Exits] turns upstream's attempts to exit the
// process into the end of the tenure.
package sched
