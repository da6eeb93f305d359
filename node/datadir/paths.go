// Package datadir manages what makes a data directory a member's: its lock, its membership file and
// the places of its keys and its store. It starts no goroutines.
package datadir

import "path/filepath"

// MembershipFile returns the path of the [Membership].
func MembershipFile(dir string) string { return filepath.Join(dir, "membership.json") }

// PKI returns the directory of the keys and certificates.
func PKI(dir string) string { return filepath.Join(dir, "pki") }

// Store returns the directory of the replica.
func Store(dir string) string { return filepath.Join(dir, "store") }
