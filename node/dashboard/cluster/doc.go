// Package cluster fills a dashboard page from the API of a running cluster, with the user's
// permissions. It only reads.
//
// Data flow: once a second [Watcher.Run] polls one member for its status and merge conflicts, for
// Nodes and Moot's Events, and for pods and Services as tables, as kubectl does. It turns the
// answers into a moment, compares that with the previous one, and records the differences as events.
//
// The page omits, with a note, what the user may not read or an older member does not serve. While
// no member answers, the page says so and keeps trying.
//
// Each poll uses one goroutine per request, and waits for them.
package cluster
