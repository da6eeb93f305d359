package sched

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/pflag"
	cliflag "k8s.io/component-base/cli/flag"
	kcmapp "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	schedoptions "k8s.io/kubernetes/cmd/kube-scheduler/app/options"
)

const (
	whyWired  = "the daemon wires this itself"
	whyLeader = "the daemon decides who leads"
	whyPort   = "it runs inside the daemon and opens no port"
	whyLogs   = "the daemon writes its own log"
	whyGates  = "it applies to the whole process; set it with --apiserver-arg"
)

// commonOwned returns the flags of both components that the daemon manages itself.
func commonOwned() map[string]string {
	return map[string]string{
		"kubeconfig": whyWired, "master": whyWired,
		"authentication-kubeconfig": whyPort, "authorization-kubeconfig": whyPort,
		"secure-port": whyPort, "bind-address": whyPort, "tls-cert-file": whyPort, "tls-private-key-file": whyPort,
		"cert-dir":     whyPort,
		"leader-elect": whyLeader, "leader-elect-resource-lock": whyLeader, "leader-elect-resource-name": whyLeader,
		"leader-elect-resource-namespace": whyLeader, "leader-elect-lease-duration": whyLeader,
		"leader-elect-renew-deadline": whyLeader, "leader-elect-retry-period": whyLeader,
		"feature-gates": whyGates, "emulated-version": whyGates, "min-compatibility-version": whyGates,
		"v": whyLogs, "vmodule": whyLogs, "logging-format": whyLogs, "log-flush-frequency": whyLogs,
	}
}

// CheckArgs validates the user's arguments at startup. Otherwise an error would show only when this
// node becomes the leader, and the cluster would be left without controllers.
func (c *Config) CheckArgs() error {
	options, _, controllers := c.controllerOptions("")
	if controllers == nil {
		if err := options.Validate(kcmapp.KnownControllers(), kcmapp.ControllersDisabledByDefault(), kcmapp.ControllerAliases()); err != nil {
			controllers = fmt.Errorf("--controller-arg: %w", err)
		}
	}
	scheduler := schedoptions.NewOptions()
	err := schedulerFlags("").parse(*scheduler.Flags, c.SchedulerArgs)
	if err == nil && scheduler.ConfigFile != "" {
		err = checkSchedulerConfig(scheduler.ConfigFile)
	}
	return errors.Join(controllers, err)
}

// component is an upstream program whose flags are set here.
type component struct {
	name   string            // as upstream calls it
	option string            // the daemon's flag that carries the user's arguments
	owned  map[string]string // flags users cannot set, and what to do instead
	always []string          // set before the user's
	unless map[string]string // set when the user does not
}

// parse sets the flags in sections from c and the user's args.
func (c component) parse(sections cliflag.NamedFlagSets, args []string) error {
	fs := pflag.NewFlagSet(c.name, pflag.ContinueOnError)
	fs.SetNormalizeFunc(cliflag.WordSepNormalizeFunc)
	fs.SetOutput(io.Discard) // deprecation notices; errors are returned
	for _, section := range sections.FlagSets {
		// The scheduler checks its flag sets, not the flags, to see which flags were set.
		fs.AddFlagSet(section)
	}
	given := map[string]string{}
	var errs []error
	for _, arg := range args {
		name, value, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		flag := fs.Lookup(name)
		switch {
		case flag == nil:
			errs = append(errs, fmt.Errorf("%s %s: %s has no such flag", c.option, name, c.name))
		case c.owned[flag.Name] != "":
			errs = append(errs, fmt.Errorf("%s %s: cannot be set; %s", c.option, name, c.owned[flag.Name]))
		default:
			given[flag.Name] = value
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	line := append([]string{}, c.always...)
	for name, value := range c.unless {
		if _, ok := given[name]; !ok {
			line = append(line, name+"="+value)
		}
	}
	line = append(line, args...)
	for _, arg := range line {
		name, value, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if err := c.set(sections, name, value, hasValue); err != nil {
			return err
		}
	}
	return nil
}

// set sets one flag in the section that has it.
func (c component) set(sections cliflag.NamedFlagSets, name, value string, hasValue bool) error {
	for _, section := range sections.FlagSets {
		section.SetOutput(io.Discard)
		flag := section.Lookup(strings.ReplaceAll(name, "_", "-"))
		if flag == nil {
			continue
		}
		if !hasValue {
			if value = flag.NoOptDefVal; value == "" {
				return fmt.Errorf("%s %s: needs a value", c.option, name)
			}
		}
		if err := section.Set(flag.Name, value); err != nil {
			return fmt.Errorf("%s: %w", c.option, err)
		}
		return nil
	}
	return fmt.Errorf("%s %s: %s has no such flag", c.option, name, c.name)
}
