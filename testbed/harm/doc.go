// Package harm is the harm matrix. It injects the same faults into Moot and into upstream
// Kubernetes, under the same workloads and clients, and checks that Moot does no more harm.
//
// A [Cell] is one fault (cell.go). [Run] starts a cluster (run.go), places all workloads in the same
// way for each cell (workload.go, deploy.go), injects the fault (fault.go), and watches pods and
// clients until they have recovered (measure.go, watch.go, clients.go). That gives a [Result].
//
// The rest is pure. [Cell.Violations] checks a result against the outcomes that Moot guarantees
// (expect.go). [Judge] also compares it with upstream's result (verdict.go), which is recorded in
// upstream.json. [Table] formats the verdicts.
//
// The command is "testbed/compare/run harm".
package harm
