package join

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestNamesOfTheAPI(t *testing.T) {
	r := NewRegistry(openStore(t), time.Now)
	n1, n2 := Self{Name: "n1", Machine: "one"}, Self{Name: "n2", Machine: "two"}
	share := func(self Self, names ...string) {
		t.Helper()
		if err := r.ShareNames(t.Context(), self, names); err != nil {
			t.Fatal(err)
		}
	}
	want := func(when string, names ...string) {
		t.Helper()
		if got, err := r.Names(t.Context()); err != nil || !slices.Equal(got, names) {
			t.Errorf("%s: %q, %v, want %q", when, got, err, names)
		}
	}
	want("before any")
	share(n2)
	want("none given")
	share(n1, "b.example.org", "a.example.org")
	share(n2, "b.example.org", "c.example.org")
	want("from two members", "a.example.org", "b.example.org", "c.example.org")

	if _, err := r.Remove(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	share(Self{Name: "n1", Machine: "new"})
	want("n1 was lost, and another machine has its name", "a.example.org", "b.example.org", "c.example.org")

	share(n2)
	want("n2 started without", "a.example.org", "b.example.org")
	share(n1, "b.example.org")
	want("n1 started with one of two", "b.example.org")
	share(n1)
	want("all started without")
}

func TestTooManyNames(t *testing.T) {
	r := NewRegistry(openStore(t), time.Now)
	var many []string
	for i := range maxNames {
		many = append(many, fmt.Sprintf("n%03d.example.org", i))
	}
	if err := r.ShareNames(t.Context(), Self{Name: "n1", Machine: "one"}, many); err != nil {
		t.Fatal(err)
	}
	if err := r.ShareNames(t.Context(), Self{Name: "n2", Machine: "two"}, []string{"one.example.org"}); err == nil {
		t.Error("a name beyond the limit was accepted")
	}
	if err := r.ShareNames(t.Context(), Self{Name: "n2", Machine: "two"}, many[:1]); err != nil {
		t.Errorf("a name that is already shared: %v", err)
	}
	if got, err := r.Names(t.Context()); err != nil || !slices.Equal(got, many) {
		t.Errorf("%d names, %v", len(got), err)
	}
}
