package main

import (
	"strings"
	"unsafe"
)

// hideToken is [hideFlag] for the join token.
func hideToken(args []string, token string) string { return hideFlag(args, "--token", token) }

// hideFlag overwrites the values of a flag in this process's arguments, which every user on the
// machine can read, and returns a copy of token. args must be os.Args: its strings, and substrings
// parsed from them, point to the memory that the kernel shows in /proc. Only that memory is
// overwritten, never another string with the same content.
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
