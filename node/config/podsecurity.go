package config

import (
	"errors"

	security "k8s.io/pod-security-admission/api"
)

// PodSecurity is the Pod Security level for new namespaces that specify none. It implements
// pflag.Value.
type PodSecurity string

// PodSecurityAsIs is the value of an unset flag.
const PodSecurityAsIs PodSecurity = "" // keep the cluster's current setting

// String returns the level's name.
func (p *PodSecurity) String() string { return string(*p) }

// Type lists the allowed values for the flag's help.
func (p *PodSecurity) Type() string { return "privileged|baseline|restricted" }

// Set parses a level.
func (p *PodSecurity) Set(s string) error {
	level, err := security.ParseLevel(s)
	if err != nil || s == "" {
		return errors.New("must be privileged, baseline or restricted")
	}
	*p = PodSecurity(level)
	return nil
}
