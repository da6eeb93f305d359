package host

import (
	"path/filepath"
	"strings"
)

// Sysctls lists the settings that [Forward] changes, directly or as a side effect in the kernel. It
// maps paths below /proc/sys to their new values. To undo the change later, record the old values
// first.
func Sysctls() map[string]string {
	const root = "/proc/sys/"
	wanted := map[string]string{"net/ipv4/ip_forward": "1", "net/ipv4/conf/all/accept_redirects": "0"}
	for pattern, value := range map[string]string{
		"net/ipv4/conf/*/forwarding": "1", "net/ipv6/conf/*/forwarding": "1", "net/ipv6/conf/*/accept_ra": "2",
	} {
		paths, _ := filepath.Glob(root + pattern) // the pattern is good
		for _, path := range paths {
			wanted[strings.TrimPrefix(path, root)] = value
		}
	}
	return wanted
}
