package consistency

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

//go:embed chart
var chart embed.FS

// revision is a revision of a Helm release, as listed by helm history.
type revision struct {
	Number      int    `json:"revision"`
	Description string `json:"description"`
}

// upgrades starts pairs of concurrent Helm upgrades of one release through two nodes, and checks
// the resulting revisions through the next node.
func (o *observers) upgrades(ctx context.Context, pairs int) error {
	for _, node := range o.Nodes {
		if err := os.CopyFS(o.File(node, "/srv"), chart); err != nil {
			return fmt.Errorf("copy the chart to %s: %w", node, err)
		}
	}
	began := time.Now()
	last, wrong, outcomes := 0, 0, [3]int{}
	for n := range pairs {
		var errs [2]error
		atOnce(len(errs), func(i int) { errs[i] = o.upgrade(ctx, o.node(n+i), upgradeName(n, i)) })
		all, err := o.revisions(ctx, o.node(n+len(errs)))
		if err != nil {
			return errors.Join(err, errs[0], errs[1])
		}
		var succeeded []string
		for i, err := range errs {
			if err == nil {
				succeeded = append(succeeded, upgradeName(n, i))
			}
		}
		outcomes[len(succeeded)]++
		if err := ownRevisions(all, last, succeeded); err != nil {
			wrong++
			o.Printf("  pair %d: %v", n, err)
		}
		last = all[len(all)-1].Number
	}
	o.Printf("%d pairs of helm upgrades at once through two nodes, %s for each: both succeeded %d times, one %d, none %d; %d revisions, %d pairs with a revision lost or shared",
		pairs, harness.Seconds(time.Since(began)/time.Duration(max(pairs, 1))), outcomes[2], outcomes[1], outcomes[0], last, wrong)
	if wrong > 0 {
		return fmt.Errorf("%d of %d pairs of helm upgrades lost or shared a revision", wrong, pairs)
	}
	return nil
}

func upgradeName(pair, i int) string { return fmt.Sprintf("upgrade %d.%d", pair, i) }

// upgrade installs the release if it is not there.
func (o *observers) upgrade(ctx context.Context, node, name string) error {
	_, err := o.helm(ctx, node, "upgrade", "--install", "word", "/srv/chart", "--set", "word="+name, "--description", name)
	return err
}

// revisions returns about the last ten revisions; Helm deletes older ones.
func (o *observers) revisions(ctx context.Context, node string) (all []revision, err error) {
	out, err := o.helm(ctx, node, "history", "word", "-o", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &all)
	}
	if err == nil && len(all) == 0 {
		err = errors.New("it is empty")
	}
	if err != nil {
		return nil, fmt.Errorf("history of the release: %w", err)
	}
	return all, nil
}

// helm runs Helm on a node, with its cache on that node's disk.
func (o *observers) helm(ctx context.Context, node string, args ...string) (string, error) {
	return o.On(ctx, node, []string{"HOME=/srv"}, append([]string{"helm", "-n", o.Name}, args...)...)
}

// ownRevisions returns an error unless each successful upgrade has exactly one revision after last,
// and the revisions have no gaps.
func ownRevisions(all []revision, last int, succeeded []string) error {
	made := map[string]int{}
	for _, r := range all {
		if r.Number <= last {
			continue
		}
		if last++; r.Number != last {
			return fmt.Errorf("revision %d is missing: %v", last, all)
		}
		made[r.Description]++
	}
	for _, name := range succeeded {
		if made[name] != 1 {
			return fmt.Errorf("%s succeeded and has %d revisions: %v", name, made[name], all)
		}
	}
	return nil
}
