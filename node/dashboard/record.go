// Package dashboard shows a cluster in a browser: live, and afterwards as one HTML file.
//
// The caller fills a [Record]: `moot dashboard` from the API of a real cluster, `testbed run` from
// its nodes in network namespaces. The page draws only the parts that the record has.
//
// A live page is an [http.Handler] to be served on 127.0.0.1. Browsers poll it every second, and
// resume after an outage:
//
//	page := dashboard.New(dashboard.Record{Title: "Chaos on 5 nodes", Began: began})
//	go http.Serve(listener, page)
//	page.Update(func(r *dashboard.Record) { r.Moments = append(r.Moments, moment) })
//	page.Update(func(r *dashboard.Record) { r.Ended = true })
//	err := dashboard.WriteFile("chaos.html", page.Record())
//
// It starts no goroutines. Its memory is bounded; see [Page.Update].
package dashboard

import "time"

// Record is a cluster over some time.
type Record struct {
	Title   string    `json:"title"`
	Began   time.Time `json:"began"`
	Ended   bool      `json:"ended"`   // nothing more will come
	Moments []Moment  `json:"moments"` // the newest last, about one a second
	Events  []Event   `json:"events"`  // by time
	Objects *Objects  `json:"objects,omitempty"`
	Problem string    `json:"problem,omitempty"` // why updates have stopped, and what to do
}

// Moment is the cluster at one instant. Times are seconds since Record.Began.
type Moment struct {
	At    float64 `json:"at"`
	Nodes []Node  `json:"nodes"`
	Load  *Load   `json:"load,omitempty"`
}

// Node is a member as the others see it, or as it sees itself.
type Node struct {
	Name   string `json:"name"`
	State  State  `json:"state"`
	Leads  bool   `json:"leads"`  // in a partition each side has a leader
	Side   int    `json:"side"`   // nodes that reach each other have the same number, from 1
	Pods   int    `json:"pods"`   // that are ready on it
	Behind int    `json:"behind"` // changes that it has yet to copy

	PodsUnknown bool `json:"podsUnknown,omitempty"` // ignore Pods
}

// State is the state of a node.
type State string

// States of a node.
const (
	On       State = "on"
	Suspect  State = "suspect"  // has just stopped answering
	Stalled  State = "stalled"  // its machine answers and its pods run, but its daemon does not
	Stopping State = "stopping" // its machine shuts down
	Paused   State = "paused"
	Off      State = "off"     // dead, or switched off
	Unknown  State = "unknown" // no member answers
)

// Load counts the requests of clients outside of the cluster since the moment before.
type Load struct {
	Served int `json:"served"`
	Failed int `json:"failed"`
}

// Event is something that was done to the cluster, or that it did itself.
type Event struct {
	At         float64    `json:"at"`
	Kind       Kind       `json:"kind"`
	Text       string     `json:"text"`
	Nodes      []string   `json:"nodes,omitempty"`
	Recoveries []Recovery `json:"recoveries,omitempty"` // added as they happen
}

// Kind is the type of an event.
type Kind string

// Kinds of events.
const (
	Fault  Kind = "fault"  // nodes or links fail
	Repair Kind = "repair" // they come back
	Change Kind = "change" // a user changes something
	Leader Kind = "leader" // another node leads
)

// Recovery is what works again after an event, and how long after.
type Recovery struct {
	What    string  `json:"what"` // such as "requests are answered"
	Seconds float64 `json:"seconds"`
}

// Objects are the tables on a real cluster's page. Nil lists are not shown.
type Objects struct {
	Problems  []Problem  `json:"problems"`
	Members   []Member   `json:"members"`
	Pods      []Pod      `json:"pods"`
	Services  []Service  `json:"services"`
	Conflicts []Conflict `json:"conflicts"`
	Reactions []Reaction `json:"reactions"`
	Omitted   []string   `json:"omitted,omitempty"` // what could not be read, and why
}

// Problem is a health condition.
type Problem struct {
	Node     string `json:"node"` // that reports it
	Severity string `json:"severity"`
	Code     string `json:"code"`
	Message  string `json:"message"`
	Remedy   string `json:"remedy"`
}

// Member is a registered node.
type Member struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	State   string `json:"state"`
	Version string `json:"version"`

	Replication string `json:"replication,omitempty"` // how far it is behind or ahead
	Usage
}

// Usage is how much of its resources a node uses, as text. The fields are empty if that is unknown.
type Usage struct {
	CPU    string `json:"cpu,omitempty"`
	Memory string `json:"memory,omitempty"`
	Disk   string `json:"disk,omitempty"`
}

// Pod is a line of `kubectl get pods`.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Node      string `json:"node"`
	Status    string `json:"status"`
	Ready     bool   `json:"ready"`
	Note      string `json:"note,omitempty"` // says that it is a substitute, an original or pinned
}

// Reaction is a Kubernetes Event that Moot has recorded, or any warning.
type Reaction struct {
	When    string `json:"when"`
	Object  string `json:"object"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

// Service is a line of `kubectl get services`, with its number of ready endpoints.
type Service struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Type      string `json:"type"`
	Address   string `json:"address"`
	Ports     string `json:"ports"`
	Endpoints int    `json:"endpoints"` // -1: unknown
}

// Conflict is a value that a merge did not keep.
type Conflict struct {
	Object string `json:"object"`
	Field  string `json:"field"`
	Lost   string `json:"lost"`
	Kept   string `json:"kept"`
	When   string `json:"when"`
}
