package join

import (
	"bytes"
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip/store"
)

// DefaultTTL is the default lifetime of a token.
const DefaultTTL = 24 * time.Hour

const (
	tokensPrefix   = "/moot/tokens/"
	maxTokens      = 1000 // Create fails beyond this many
	maxUses        = 1000 // largest limit of uses; the token has one entry per use
	keepExpired    = 7 * 24 * time.Hour
	maxTxnAttempts = 20
)

// Store is the part of [store.Store] that tokens and member records need.
type Store interface {
	Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error)
	Txn(ctx context.Context, t store.Txn) (store.TxnResult, error)
}

// TokenInfo is the stored form of a token. It does not contain the secret.
type TokenInfo struct {
	ID          string    `json:"id"`
	Hash        string    `json:"hash"` // SHA-256 of the secret; empty if uses are limited
	Pin         string    `json:"pin"`  // identifies the peer CA
	Description string    `json:"description,omitempty"`
	Created     time.Time `json:"created"`
	Expires     time.Time `json:"expires,omitzero"` // zero: never
	Uses        int       `json:"uses"`             // machines that joined with it
	LastUsed    time.Time `json:"lastUsed,omitzero"`

	// The remaining fields are only set if uses are limited. Older versions, which do not know the
	// limit, find Hash empty and refuse the token.

	MaxUses     int    `json:"maxUses,omitempty"` // 0: any number
	LimitedHash string `json:"limitedHash,omitempty"`
	// Machines maps the ID of each machine that joined to its node name. After a partition the
	// merge keeps the entries of both sides, provided that the map existed before.
	Machines map[string]string `json:"machines,omitzero"`
}

// storedToken adds an empty metadata field, which makes the store merge a token field by field.
// Otherwise a merge would keep the whole token of one side.
type storedToken struct {
	TokenInfo
	Metadata struct{} `json:"metadata"`
}

func parseTokenInfo(data []byte) (TokenInfo, error) {
	var t TokenInfo
	err := json.Unmarshal(data, &t)
	if t.MaxUses > 0 {
		t.Uses = len(t.Machines) // a merge keeps only one side's number
	}
	return t, err
}

// Expired reports whether the token has expired at now.
func (t TokenInfo) Expired(now time.Time) bool { return !t.Expires.IsZero() && !now.Before(t.Expires) }

// refusal returns why a machine cannot use the token at now, or nil if it can. A machine that has
// joined with it may use it again, for example after a crash.
func (t TokenInfo) refusal(machine string, now time.Time) *Refusal {
	_, again := t.Machines[machine]
	switch {
	case t.Expired(now):
		return refuse(ReasonExpired, "token %s expired on %s, %s ago; create one with `moot token create` on a member",
			t.ID, t.Expires.Format(time.DateTime+" MST"), now.Sub(t.Expires).Round(time.Second))
	case t.MaxUses > 0 && t.Uses >= t.MaxUses && !again:
		return refuse(ReasonUsedUp, "token %s is used up: %d of %d machines joined with it; create one with `moot token create` on a member",
			t.ID, t.Uses, t.MaxUses)
	}
	return nil
}

// LogValue leaves the hash out.
func (t TokenInfo) LogValue() slog.Value { return slog.StringValue(t.ID) }

// Tokens manages the cluster's join tokens. It is safe for concurrent use, also on several members.
type Tokens struct {
	store Store
	now   func() time.Time
}

// NewTokens returns the tokens kept in s.
func NewTokens(s Store, now func() time.Time) *Tokens { return &Tokens{store: s, now: now} }

// ErrNoToken means that there is no token of that id.
var ErrNoToken = errors.New("no such token; moot token list shows all")

// Create creates a token that is valid for ttl and for the given number of uses. For both, 0 means
// no limit. pin is [pki.PeerIdentity.Pin]. Only the returned token contains the secret.
func (t *Tokens) Create(ctx context.Context, pin string, ttl time.Duration, uses int, description string) (Token, TokenInfo, error) {
	switch {
	case ttl < 0:
		return Token{}, TokenInfo{}, fmt.Errorf("create token: a time to live of %s has passed already", ttl)
	case uses < 0 || uses > maxUses:
		return Token{}, TokenInfo{}, fmt.Errorf("create token: %d uses: must be between 1 and %d, or 0 for any number", uses, maxUses)
	case len(description) > 200:
		return Token{}, TokenInfo{}, errors.New("create token: the description is longer than 200 bytes")
	}
	all, err := t.List(ctx)
	if err != nil {
		return Token{}, TokenInfo{}, err
	}
	if len(all) >= maxTokens {
		return Token{}, TokenInfo{}, fmt.Errorf("create token: there are %d already; revoke some first", len(all))
	}
	token, err := newToken(pin)
	if err != nil {
		return Token{}, TokenInfo{}, err
	}
	now := t.now().UTC().Truncate(time.Second)
	info := TokenInfo{ID: token.ID, Hash: token.Secret.Hash(), Pin: pin, Description: description, Created: now}
	if uses > 0 {
		info.MaxUses, info.Machines = uses, map[string]string{}
		info.LimitedHash, info.Hash = info.Hash, ""
	}
	if ttl > 0 {
		info.Expires = now.Add(ttl)
	}
	if err := update(ctx, t.store, tokensPrefix+token.ID, func([]byte) (any, error) { return storedToken{TokenInfo: info}, nil }); err != nil {
		return Token{}, TokenInfo{}, fmt.Errorf("create token: %w", err)
	}
	return token, info, t.sweep(ctx, all, now)
}

// sweep deletes tokens that expired long ago.
func (t *Tokens) sweep(ctx context.Context, all []TokenInfo, now time.Time) error {
	for _, info := range all {
		if info.Expired(now.Add(-keepExpired)) {
			if err := t.Revoke(ctx, info.ID); err != nil && !errors.Is(err, ErrNoToken) {
				return err
			}
		}
	}
	return nil
}

// List returns all tokens, including expired ones, sorted by ID.
func (t *Tokens) List(ctx context.Context) ([]TokenInfo, error) {
	result, err := t.store.Range(ctx, prefixRange(tokensPrefix))
	if err != nil {
		return nil, fmt.Errorf("list tokens: %w", err)
	}
	var all []TokenInfo
	for _, kv := range result.KVs {
		info, err := parseTokenInfo(kv.Value)
		if err != nil {
			return nil, fmt.Errorf("read token %s: %w", strings.TrimPrefix(string(kv.Key), tokensPrefix), err)
		}
		all = append(all, info)
	}
	return all, nil
}

// Revoke deletes a token. It returns [ErrNoToken] if the token does not exist.
func (t *Tokens) Revoke(ctx context.Context, id string) error {
	if !isHex(id, idDigits) {
		return fmt.Errorf("revoke token %.80q: %w", id, ErrNoToken)
	}
	result, err := t.store.Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpDelete, Key: []byte(tokensPrefix + id)}}})
	switch {
	case err != nil:
		return fmt.Errorf("revoke token %s: %w", id, err)
	case result.Results[0].Deleted == 0:
		return fmt.Errorf("revoke token %s: %w", id, ErrNoToken)
	}
	return nil
}

func unknownToken() *Refusal {
	return refuse(ReasonToken, "the token is not one of this cluster's, or was revoked; create one with `moot token create` on a member")
}

// check returns the token that credential belongs to, or a refusal if the machine with this ID
// cannot use it.
func (t *Tokens) check(ctx context.Context, credential Secret, machine string) (TokenInfo, *Refusal, error) {
	id, secret, ok := parseCredential(credential)
	if !ok {
		return TokenInfo{}, unknownToken(), nil
	}
	result, err := t.store.Range(ctx, store.RangeRequest{Key: []byte(tokensPrefix + id)})
	if err != nil {
		return TokenInfo{}, nil, fmt.Errorf("read token: %w", err)
	}
	// Refusing an unknown token takes as long as refusing a wrong secret.
	var info TokenInfo
	if len(result.KVs) == 1 {
		if info, err = parseTokenInfo(result.KVs[0].Value); err != nil {
			return TokenInfo{}, nil, fmt.Errorf("read token: %w", err)
		}
	}
	if subtle.ConstantTimeCompare([]byte(secret.Hash()), []byte(cmp.Or(info.LimitedHash, info.Hash))) != 1 {
		return TokenInfo{}, unknownToken(), nil
	}
	return info, info.refusal(machine, t.now()), nil
}

// use counts one use of a token. It checks the token again, because other machines may be using it
// at the same time.
func (t *Tokens) use(ctx context.Context, id, machine, name string) (*Refusal, error) {
	var refusal *Refusal
	err := update(ctx, t.store, tokensPrefix+id, func(current []byte) (any, error) {
		if current == nil {
			refusal = unknownToken()
			return nil, nil
		}
		info, err := parseTokenInfo(current)
		if err != nil {
			return nil, err
		}
		now := t.now()
		if refusal = info.refusal(machine, now); refusal != nil {
			return nil, nil
		}
		info.Uses, info.LastUsed = info.Uses+1, now.UTC().Truncate(time.Second)
		if info.MaxUses > 0 {
			machines := map[string]string{}
			maps.Copy(machines, info.Machines)
			machines[machine] = name
			info.Uses, info.Machines = len(machines), machines
		}
		return storedToken{TokenInfo: info}, nil
	})
	if err != nil {
		return nil, fmt.Errorf("count use of token %s: %w", id, err)
	}
	return refusal, nil
}

// prefixRange returns the range of all keys with a prefix. The prefix must end in "/".
func prefixRange(prefix string) store.RangeRequest {
	end := []byte(prefix)
	end[len(end)-1]++
	return store.RangeRequest{Key: []byte(prefix), End: end}
}

// update replaces the value of key with the result of change. change gets nil if the key does not
// exist, and returns nil to write nothing. update retries if another write interferes.
func update(ctx context.Context, s Store, key string, change func(current []byte) (any, error)) error {
	for range maxTxnAttempts {
		result, err := s.Range(ctx, store.RangeRequest{Key: []byte(key)})
		if err != nil {
			return err
		}
		var current []byte
		var mod int64
		if len(result.KVs) == 1 {
			current, mod = result.KVs[0].Value, result.KVs[0].ModRevision
		}
		want, err := change(current)
		if err != nil || want == nil {
			return err
		}
		value, err := json.Marshal(want)
		if err != nil {
			return err
		}
		if bytes.Equal(value, current) {
			return nil
		}
		done, err := s.Txn(ctx, store.Txn{
			If:   []store.Compare{{Key: []byte(key), Target: store.TargetMod, Relation: store.Equal, Int: mod}},
			Then: []store.Op{{Kind: store.OpPut, Key: []byte(key), Value: value}},
		})
		if err != nil || done.Succeeded {
			return err
		}
	}
	return fmt.Errorf("write %s: conflicted with other writes %d times", key, maxTxnAttempts)
}
