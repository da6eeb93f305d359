package main

import (
	"testing"
	"time"

	"github.com/mootkube/moot/node/join"
)

func TestTokenUses(t *testing.T) {
	until := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	for _, tt := range []struct {
		token        join.TokenInfo
		listed, good string
	}{
		{join.TokenInfo{Uses: 3}, "3", "It never expires"},
		{join.TokenInfo{MaxUses: 1, Expires: until}, "0 of 1", "It is valid until 2026-01-02 03:04:05, for one machine"},
		{join.TokenInfo{MaxUses: 5, Uses: 2}, "2 of 5", "It never expires, for 5 machines"},
	} {
		if listed, good := uses(tt.token), validity(tt.token); listed != tt.listed || good != tt.good {
			t.Errorf("%+v: %q, %q", tt.token, listed, good)
		}
	}
}
