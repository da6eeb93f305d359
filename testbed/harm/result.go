package harm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"time"
)

// Seconds is a duration, rounded up to a tenth of a second.
type Seconds float64

func toSeconds(d time.Duration) Seconds { return Seconds(math.Ceil(d.Seconds()*10) / 10) }

// Result is what one system did in one cell.
type Result struct {
	Version string    `json:"version"`
	Date    time.Time `json:"date"`
	// Load is the host's load average at the end of the cell.
	Load float64 `json:"load"`
	// Pods is the largest number of unfinished pods in any node's API.
	Pods      int                `json:"pods"`
	Workloads map[string]Outcome `json:"workloads"`
}

// Outcome is what happened to one workload.
type Outcome struct {
	// Restarts counts the containers that ran before the fault and have ended, also with their pod.
	Restarts int `json:"restarts,omitzero"`
	// Pods is like [Result.Pods].
	Pods int `json:"pods"`
	// Back is the time from the start of the fault until a node outside it saw all replicas ready,
	// and its client's requests stopped failing.
	Back Seconds `json:"back,omitzero"`
	// Lost is set if replicas were still missing at the end of the cell.
	Lost bool `json:"lost,omitzero"`
	// TwoWriters is how long two nodes wrote to its network volume.
	TwoWriters Seconds `json:"twoWriters,omitzero"`
	// Reset is set if a long-lived connection broke.
	Reset bool `json:"reset,omitzero"`
	// Clients has an entry for each node whose client saw a failure.
	Clients map[Role]Requests `json:"clients,omitempty"`
}

// Requests describes the failures of one client.
type Requests struct {
	Failed int `json:"failed"`
	// Outage is the longest time in which all or some requests failed. Two seconds without a failure
	// end it.
	Outage Seconds `json:"outage"`
	// Down is set if no request was answered in the last seconds of the fault.
	Down bool `json:"down,omitzero"`
}

// Results holds one system's results by the name of the cell.
type Results map[string]Result

// ReadResults reads a file. A missing file has no results.
func ReadResults(file string) (Results, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return Results{}, nil
	}
	var results Results
	if err == nil {
		err = json.Unmarshal(b, &results)
	}
	if err != nil {
		return nil, fmt.Errorf("read results %s: %w", file, err)
	}
	if results == nil {
		results = Results{}
	}
	return results, nil
}

// Write replaces a file atomically, so an interrupted pass keeps its earlier cells.
func (r Results) Write(file string) error {
	b, err := json.MarshalIndent(r, "", " ")
	if err == nil {
		err = os.WriteFile(file+".new", append(b, '\n'), 0o644)
	}
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	if err != nil {
		return fmt.Errorf("write results: %w", err)
	}
	return nil
}
