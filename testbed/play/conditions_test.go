package main

import (
	"testing"
	"time"

	"github.com/mootkube/moot/node/dashboard"
)

func view(name, leader, digest string, side, pods int) nodeView {
	return nodeView{Node: dashboard.Node{Name: name, State: dashboard.On, Side: side, Pods: pods, Leads: name == leader}, leader: leader, digest: digest}
}

func TestConditions(t *testing.T) {
	off := nodeView{Node: dashboard.Node{Name: "n3", State: dashboard.Off}}
	whole := []nodeView{view("n1", "n1", "a", 1, 2), view("n2", "n1", "a", 1, 2)}
	parted := []nodeView{view("n1", "n1", "a", 1, 4), view("n2", "n2", "b", 2, 3)}
	dark := []nodeView{off}
	paused := view("n1", "n1", "a", 1, 2)
	paused.State = dashboard.Paused
	frozen := []nodeView{paused, view("n2", "n1", "a", 1, 4)}
	lost := []nodeView{view("n1", "n3", "a", 1, 2), view("n2", "n3", "a", 1, 2), off}
	for _, c := range []struct {
		name                   string
		views                  []nodeView
		leader, united, served bool
	}{
		{"whole", whole, true, true, true},
		{"parted", parted, true, false, false},
		{"the leader is off", lost, false, false, true},
		{"all are off", dark, false, false, false},
		{"the leader is paused", frozen, false, true, true},
		{"one is off", append(whole[:2:2], off), true, false, true},
	} {
		for name, want := range map[string]bool{"one leader": c.leader, "same content": c.united} {
			if _, ok := conditions[name].holds(look{now: c.views}); ok != want {
				t.Errorf("%s: %q is %v", c.name, name, ok)
			}
		}
		if _, ok := serving(4).holds(look{now: c.views}); ok != c.served {
			t.Errorf("%s: 4 pods serve: %v", c.name, ok)
		}
	}
}

func TestAnswers(t *testing.T) {
	began := time.Now()
	failure := began.Add(3 * time.Second)
	for _, c := range []struct {
		name            string
		answer, failure time.Time
		at              time.Duration
		since           time.Time
		ok, unfailing   bool
	}{
		{"nobody asked", time.Time{}, time.Time{}, 3 * time.Second, began, false, false},
		{"too early to tell", began.Add(time.Second), time.Time{}, time.Second, began, false, true},
		{"no failure", began.Add(time.Second), time.Time{}, 3 * time.Second, began, true, true},
		{"one before", began.Add(time.Second), began.Add(-time.Second), 3 * time.Second, began, true, true},
		{"one a moment ago", failure.Add(time.Second), failure, 4 * time.Second, failure, false, false},
		{"one some time ago", failure.Add(time.Second), failure, 6 * time.Second, failure, true, false},
		{"no answer after one", failure.Add(-time.Second), failure, 6 * time.Second, failure, false, false},
	} {
		l := look{began: began, at: began.Add(c.at), lastAnswer: c.answer, lastFailure: c.failure}
		if since, ok := answered(l); ok != c.ok || !since.Equal(c.since) {
			t.Errorf("%s: %v since %v", c.name, ok, since.Sub(began))
		}
		if got := conditions["answers"].still(l); got != c.unfailing {
			t.Errorf("%s: still %v", c.name, got)
		}
	}
}
