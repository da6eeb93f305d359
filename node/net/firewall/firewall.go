package firewall

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
)

// Obstacle is a chain of the host's firewall that drops traffic that pods need.
type Obstacle struct {
	Chain string // in the syntax of iptables or nft
	Rule  string // the rule that drops the traffic
	Fix   string // what the administrator can do

	open func(context.Context) error // nil if only the table's owner may change it
}

func newObstacle(chain string, r rule, network netip.Prefix) Obstacle {
	return Obstacle{Chain: chain, Rule: r.name, Fix: "accept packets from and to " + network.String() + " there"}
}

func (o Obstacle) String() string { return o.Chain + " (" + o.Rule + ")" }

// Opens reports whether [Obstacle.Open] may change the chain.
func (o Obstacle) Opens() bool { return o.open != nil }

// Open adds rules to the chain that allow pod traffic.
func (o Obstacle) Open(ctx context.Context) error {
	if o.open == nil {
		return errors.New("only the program that owns the table may change it")
	}
	return o.open(ctx)
}

// Find lists the chains that block pods. It changes nothing, and returns partial results with an
// error.
func Find(ctx context.Context, pods Pods) ([]Obstacle, error) {
	var found []Obstacle
	var errs []error
	listed := map[string]bool{} // nftables chains that iptables manages
	for _, network := range pods.Networks {
		for _, p := range iptablesBinaries(network.Addr().Is6()) {
			obstacles, done, err := p.find(ctx, pods, network)
			found, errs = append(found, obstacles...), append(errs, err)
			if done && !p.legacy {
				for _, chain := range baseChains() {
					listed[p.table()+" "+chain] = true
				}
			}
		}
	}
	obstacles, err := findNftables(pods, listed)
	return append(found, obstacles...), errors.Join(append(errs, err)...)
}

// Changed reports whether the host's firewall contains Moot's rules.
func Changed(ctx context.Context) (bool, error) {
	conn, err := nftables.New()
	if err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	if rules, err := ownNftables(conn); err != nil || len(rules) > 0 {
		return err == nil, err
	}
	for _, v6 := range []bool{false, true} {
		for _, p := range iptablesBinaries(v6) {
			if rules, err := p.ownRules(ctx); err != nil || len(rules) > 0 {
				return err == nil, err
			}
		}
	}
	return false, nil
}

// Clear removes all of Moot's rules.
func Clear(ctx context.Context) error {
	var errs []error
	for _, v6 := range []bool{false, true} {
		for _, p := range iptablesBinaries(v6) {
			errs = append(errs, p.clear(ctx))
		}
	}
	return errors.Join(append(errs, clearNftables())...)
}
