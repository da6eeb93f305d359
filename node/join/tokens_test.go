package join

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/store"
)

func limitedToken(t *testing.T, tokens *Tokens, uses int) Token {
	t.Helper()
	token, info, err := tokens.Create(t.Context(), strings.Repeat("ab", pinDigits/2), 0, uses, "")
	if err != nil || info.MaxUses != uses {
		t.Fatalf("%+v: %v", info, err)
	}
	return token
}

func TestLimitedUses(t *testing.T) {
	m := newMember(t)
	m.serve()
	pin := mustPin(t, m.identity)
	token, _, err := m.tokens.Create(t.Context(), pin, 0, 1, "")
	if err != nil {
		t.Fatal(err)
	}
	machine := func(name, secret string) *Dialer {
		d := m.dialer(token)
		d.Request.Name, d.Request.Machine = name, Secret(strings.Repeat(secret, 2*secretBytes))
		return d
	}
	for _, step := range []struct {
		what string
		*Dialer
		want Reason // empty if the machine is admitted
	}{
		{"a name that is taken", machine("n1", "a"), ReasonName},
		{"the first machine", machine("n2", "b"), ""},
		{"the same again, as after a crash", machine("n2", "b"), ""},
		{"another machine", machine("n3", "c"), ReasonUsedUp},
	} {
		_, err := step.Do(t.Context(), m.address)
		refusal, _ := errors.AsType[*Refusal](err)
		if step.want == "" && err != nil || step.want != "" && (refusal == nil || refusal.Reason != step.want) {
			t.Errorf("%s: %v", step.what, err)
		}
	}
	list, err := m.tokens.List(t.Context())
	if err != nil || len(list) != 1 || list[0].Uses != 1 || list[0].MaxUses != 1 {
		t.Errorf("tokens %+v: %v", list, err)
	}
	wantNoSecrets(t, m, token)
	for _, uses := range []int{-1, maxUses + 1} {
		if _, _, err := m.tokens.Create(t.Context(), pin, 0, uses, ""); err == nil {
			t.Errorf("created a token for %d uses", uses)
		}
	}
}

// Concurrent joins through two members do not exceed the limit of uses.
func TestLimitedUsesAtTheSameMoment(t *testing.T) {
	const uses, machines = 3, 12
	db := openStore(t)
	members := []*Tokens{NewTokens(db, time.Now), NewTokens(db, time.Now)}
	token := limitedToken(t, members[0], uses)
	var joined atomic.Int32
	var joining sync.WaitGroup
	for i := range machines {
		joining.Go(func() {
			refusal, err := members[i%2].use(t.Context(), token.ID, fmt.Sprint("machine ", i), "n")
			if err != nil {
				t.Error(err)
			}
			if refusal == nil {
				joined.Add(1)
			}
		})
	}
	joining.Wait()
	if joined.Load() != uses {
		t.Errorf("%d machines joined with a token for %d uses", joined.Load(), uses)
	}
}

// Each side of a partition counts uses separately. After it heals, the uses of both sides count.
func TestLimitedUsesAfterAPartition(t *testing.T) {
	a, b := openStore(t), openStore(t)
	left, right := NewTokens(a, time.Now), NewTokens(b, time.Now)
	token := limitedToken(t, left, 2)
	merge(t, a, b)
	for name, side := range map[string]*Tokens{"n2": left, "n3": right} {
		if refusal, err := side.use(t.Context(), token.ID, "machine "+name, name); refusal != nil || err != nil {
			t.Fatalf("%s: %v, %v", name, refusal, err)
		}
	}
	merge(t, a, b)
	merge(t, b, a)
	for _, side := range []*Tokens{left, right} {
		if refusal, err := side.use(t.Context(), token.ID, "machine n4", "n4"); refusal == nil || refusal.Reason != ReasonUsedUp || err != nil {
			t.Errorf("a third machine: %v, %v", refusal, err)
		}
	}
}

// merge replicates one store's changes to another.
func merge(t *testing.T, from, to *store.Store) {
	t.Helper()
	tail, err := from.Tail(t.Context(), to.Vector())
	if err != nil {
		t.Fatal(err)
	}
	defer tail.Close()
	for !to.Vector().Includes(from.Vector()) {
		frame, err := tail.Next(t.Context())
		if err == nil {
			err = to.Apply(t.Context(), frame.Records, frame.Vector)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// Tokens from versions without use limits keep working. Members of those versions refuse a token
// with a use limit, because they cannot count its uses.
func TestTokensOfOlderVersions(t *testing.T) {
	db := openStore(t)
	tokens := NewTokens(db, time.Now)
	const id = "0a1b2c3d4e"
	secret := Secret(strings.Repeat("5", 2*secretBytes))
	current := fmt.Sprintf(`{"id":%q,"hash":%q,"pin":"ab","created":"2026-01-02T03:04:05Z","uses":7}`, id, secret.Hash())
	if _, err := db.Txn(t.Context(), store.Txn{Then: []store.Op{{Kind: store.OpPut, Key: []byte(tokensPrefix + id), Value: []byte(current)}}}); err != nil {
		t.Fatal(err)
	}
	info, refusal, err := tokens.check(t.Context(), Secret(id+"."+string(secret)), "machine")
	if err != nil || refusal != nil || info.Uses != 7 {
		t.Errorf("%+v: %v, %v", info, refusal, err)
	}
	if refusal, err := tokens.use(t.Context(), id, "machine", "n2"); refusal != nil || err != nil {
		t.Errorf("use: %v, %v", refusal, err)
	}

	limited := limitedToken(t, tokens, 1)
	result, err := db.Range(t.Context(), store.RangeRequest{Key: []byte(tokensPrefix + limited.ID)})
	if err != nil {
		t.Fatal(err)
	}
	var older struct{ ID, Hash string }
	if err := json.Unmarshal(result.KVs[0].Value, &older); err != nil || older.ID != limited.ID || older.Hash != "" {
		t.Errorf("an older version reads %+v: %v", older, err)
	}
}
