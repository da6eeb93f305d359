package join

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/mootkube/moot/gossip/store"
)

const namesPrefix = "/moot/api-names/"

// maxNames limits the DNS names in the members' certificates, because a certificate must fit into a
// TLS handshake.
const maxNames = 100

// apiNames are the DNS names of the API that were configured on one machine. They are not in its
// member record, so that clients can still use them after the machine is removed.
type apiNames struct {
	Names []string `json:"names"`
	By    string   `json:"by"` // the member's name
}

// Names returns the sorted DNS names that are valid for the API of every member.
func (r *Registry) Names(ctx context.Context) ([]string, error) {
	given, err := r.names(ctx)
	if err != nil {
		return nil, err
	}
	var all []string
	for _, g := range given {
		all = append(all, g.Names...)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// ShareNames publishes the DNS names configured on this node to all members. A name disappears once
// every machine that had it has started without it.
func (r *Registry) ShareNames(ctx context.Context, self Self, names []string) error {
	given, err := r.names(ctx)
	if err != nil {
		return err
	}
	machine := self.Machine.Hash()
	mine := apiNames{Names: names, By: self.Name}
	switch {
	case slices.Equal(names, given[machine].Names):
		return nil
	case len(names) == 0:
		if _, err := r.store.Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpDelete, Key: []byte(namesPrefix + machine)}}}); err != nil {
			return fmt.Errorf("withdraw names of the API: %w", err)
		}
		return nil
	}
	all := map[string]bool{}
	given[machine] = mine
	for _, g := range given {
		for _, name := range g.Names {
			all[name] = true
		}
	}
	if len(all) > maxNames {
		return fmt.Errorf("the certificates of all members can have %d names, but this node's would make it %d, so only its own certificate has them", maxNames, len(all))
	}
	if err := update(ctx, r.store, namesPrefix+machine, func([]byte) (any, error) { return mine, nil }); err != nil {
		return fmt.Errorf("share names of the API: %w", err)
	}
	return nil
}

// names returns the configured names by machine ID.
func (r *Registry) names(ctx context.Context) (map[string]apiNames, error) {
	result, err := r.store.Range(ctx, prefixRange(namesPrefix))
	if err != nil {
		return nil, fmt.Errorf("list names of the API: %w", err)
	}
	all := map[string]apiNames{}
	for _, kv := range result.KVs {
		machine := strings.TrimPrefix(string(kv.Key), namesPrefix)
		var given apiNames
		if err := json.Unmarshal(kv.Value, &given); err != nil {
			return nil, fmt.Errorf("read the names of the API given to %s: %w", machine, err)
		}
		all[machine] = given
	}
	return all, nil
}
