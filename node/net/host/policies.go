package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
)

// NewPod is a pod whose network was just created and that has sent nothing yet.
type NewPod struct {
	Namespace string       `json:"namespace"`
	Name      string       `json:"name"`
	UID       string       `json:"uid"`
	Interface string       `json:"interface"` // the host end of its veth pair
	Addresses []netip.Addr `json:"addresses"`
}

const (
	policyTimeout = 30 * time.Second // for the daemon to learn of a new pod
	policyRetry   = 100 * time.Millisecond
)

// AwaitPolicies blocks until the pod's NetworkPolicies are enforced. It asks the daemon at the
// socket, and waits if the daemon is still starting.
func AwaitPolicies(socket string, pod NewPod) error {
	end := time.Now().Add(policyTimeout)
	conn, err := net.DialTimeout("unix", socket, policyTimeout)
	for ; err != nil; conn, err = net.DialTimeout("unix", socket, time.Until(end)) {
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED) || time.Now().After(end) {
			return fmt.Errorf("ask Moot's daemon for the pod's NetworkPolicies: %w", err)
		}
		<-time.After(policyRetry)
	}
	defer func() { _ = conn.Close() }()
	if err := errors.Join(conn.SetDeadline(end), json.NewEncoder(conn).Encode(pod)); err != nil {
		return fmt.Errorf("ask Moot's daemon for the pod's NetworkPolicies: %w", err)
	}
	answer, err := io.ReadAll(io.LimitReader(conn, 4096))
	if err != nil || string(answer) != PoliciesEnforced {
		return fmt.Errorf("the pod's NetworkPolicies are not enforced yet: %w", errors.Join(err, errors.New(string(answer))))
	}
	return nil
}

// PoliciesEnforced is the daemon's answer when a pod may start. Any other answer is an error
// message.
const PoliciesEnforced = "ok"
