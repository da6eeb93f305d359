package control

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/mootkube/moot/node/join"
)

// NewToken is a request for a join token.
type NewToken struct {
	Description string        `json:"description,omitempty"`
	TTL         time.Duration `json:"ttlNs"`          // 0: never expires
	Uses        int           `json:"uses,omitempty"` // 0: unlimited
}

// CreatedToken is a new token. Its secret is shown only here.
type CreatedToken struct {
	join.TokenInfo
	Token   string `json:"token"`
	Address string `json:"address"` // the address that new machines join
}

// ListedToken is a token without its secret.
type ListedToken struct {
	join.TokenInfo
	Rotated bool `json:"rotated,omitempty"` // the cluster's keys were rotated after its creation, so it no longer works
}

func listTokens(r *http.Request, on *Controls) (any, error) {
	all, err := on.Tokens.List(r.Context())
	if err != nil {
		return nil, err
	}
	pin, err := on.Pin()
	if err != nil {
		return nil, err
	}
	list := make([]ListedToken, 0, len(all))
	for _, t := range all {
		list = append(list, ListedToken{TokenInfo: t, Rotated: t.Pin != pin})
	}
	return list, nil
}

func createToken(r *http.Request, on *Controls) (any, error) {
	var want NewToken
	if err := json.NewDecoder(http.MaxBytesReader(nil, r.Body, 64<<10)).Decode(&want); err != nil {
		return nil, fmt.Errorf("read request: %w", err)
	}
	pin, err := on.Pin()
	if err != nil {
		return nil, err
	}
	token, info, err := on.Tokens.Create(r.Context(), pin, want.TTL, want.Uses, want.Description)
	if err != nil {
		return nil, err
	}
	return CreatedToken{TokenInfo: info, Token: token.Text(), Address: on.Address.String()}, nil
}
