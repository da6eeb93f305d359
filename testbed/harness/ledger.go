package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Ledger records acknowledged writes: ConfigMap fields that are written once, and counters that a
// single writer increments.
type Ledger struct {
	mu       sync.Mutex
	fields   map[[2]string]string // object and field: value
	counters map[[2]string]int    // object and field: last acknowledged
}

func NewLedger() *Ledger {
	return &Ledger{fields: map[[2]string]string{}, counters: map[[2]string]int{}}
}

func (l *Ledger) Field(object, name, value string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fields[[2]string{object, name}] = value
}

func (l *Ledger) counter(object, name string, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counters[[2]string{object, name}] = max(n, l.counters[[2]string{object, name}])
}

func (l *Ledger) size() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.fields)
}

// missing lists the ledger's writes that a node neither has nor lists as conflicts.
func (l *Ledger) missing(ctx context.Context, s *Space, node string) (missing []string, listed int, err error) {
	c, err := s.Client(node)
	if err != nil {
		return nil, 0, err
	}
	all, err := c.CoreV1().ConfigMaps(s.Name).List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, 0, fmt.Errorf("list on %s: %w", node, err)
	}
	conflicts, err := s.Conflicts(ctx, node)
	if err != nil {
		return nil, 0, err
	}
	have := map[string]map[string]string{}
	for _, m := range all.Items {
		have[m.Name] = m.Data
	}
	lost := func(id [2]string, value string) {
		key := "/registry/configmaps/" + s.Name + "/" + id[0]
		if slices.ContainsFunc(conflicts, func(c Conflict) bool { return c.Key == key && strings.Contains(string(c.Lost), value) }) {
			listed++
			return
		}
		missing = append(missing, fmt.Sprintf("%s on %s: %s is %q, %q was acknowledged", id[0], node, id[1], have[id[0]][id[1]], value))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, value := range l.fields {
		if have[id[0]][id[1]] != value {
			lost(id, value)
		}
	}
	for id, n := range l.counters {
		var got int
		_, _ = fmt.Sscan(have[id[0]][id[1]], &got)
		if got < n {
			lost(id, fmt.Sprintf("%q", fmt.Sprint(n)))
		}
	}
	slices.Sort(missing)
	return missing, listed, nil
}

// Check compares the ledger with every node.
func (l *Ledger) Check(ctx context.Context, s *Space, nodes []string) error {
	for _, node := range nodes {
		missing, listed, err := l.missing(ctx, s, node)
		if err != nil {
			return err
		}
		if len(missing) > 0 {
			return fmt.Errorf("%d acknowledged writes are neither on %s nor listed as conflicts:\n%s",
				len(missing), node, strings.Join(missing[:min(len(missing), 20)], "\n"))
		}
		if node == nodes[0] {
			s.Printf("acknowledged writes: %d, all present on %d nodes except %d listed as conflicts", l.size()+len(l.counters), len(nodes), listed)
		}
	}
	return nil
}

// Conflict is a value that lost in a merge, as listed by moot conflicts.
type Conflict struct {
	Key  string          `json:"key"`
	UID  string          `json:"uid"`
	Path string          `json:"path"`
	Rule string          `json:"rule"`
	Lost json.RawMessage `json:"lost"`
	Kept json.RawMessage `json:"kept"`
}

// Conflicts returns all conflicts that a node lists.
func (b *Bed) Conflicts(ctx context.Context, node string) ([]Conflict, error) {
	out, err := b.On(ctx, node, nil, "moot", "conflicts", "-o", "json")
	if err != nil {
		return nil, err
	}
	var cs []Conflict
	if err := json.Unmarshal([]byte(out), &cs); err != nil {
		return nil, fmt.Errorf("conflicts of %s: %w: %s", node, err, out)
	}
	return cs, nil
}
