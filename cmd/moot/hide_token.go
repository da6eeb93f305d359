package main

import (
	"strings"
	"unsafe"
)

// hideToken is [hideFlag] for the token to join with.
func hideToken(args []string, token string) string { return hideFlag(args, "--token", token) }

// hideFlag overwrites the values of a flag in the arguments of this process,
// which everyone on the machine may read, and returns a copy of token. The
// arguments must be the process's own: the runtime lets their strings, and those
// that were parsed out of them, point to the very memory that the kernel shows.
// So nothing else is written to, whatever it has in common with a token.
func hideFlag(args []string, flag, token string) string {
	kept := strings.Clone(token)
	for i, arg := range args {
		value, isToken := strings.CutPrefix(arg, flag+"=")
		if !isToken && (i == 0 || args[i-1] != flag) {
			continue
		}
		shown := unsafe.Slice(unsafe.StringData(value), len(value))
		for i := range shown {
			shown[i] = 'x'
		}
	}
	return kept
}
