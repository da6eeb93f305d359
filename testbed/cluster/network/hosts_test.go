package network

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

//go:embed hosts.sh firewalls
var hostsFiles embed.FS

// hostsScript returns hosts.sh, preceded by variables that hold the firewall rules.
func hostsScript() string {
	var script strings.Builder
	for _, name := range []string{"ufw.ip", "ufw.ip6", "firewalld.nft", "nftables.nft"} {
		rules, err := hostsFiles.ReadFile("firewalls/" + name)
		if err != nil {
			panic(err) // the files are embedded
		}
		fmt.Fprintf(&script, "%s='%s'\n", strings.ReplaceAll(name, ".", "_"), rules)
	}
	commands, err := hostsFiles.ReadFile("hosts.sh")
	if err != nil {
		panic(err)
	}
	script.Write(commands)
	return script.String()
}

// firewalls lists the rule sets that are tested in turn. The script defaults to the first.
var firewalls = []string{"ufw", "firewalld", "nftables"}

// hostsWithin bounds the wait for conditions that should take seconds.
const hostsWithin = time.Minute

const (
	hostPort = 8080
	nodePort = 30080
)

// hostsPods has a server behind a host port and a node port, and a client.
const hostsPods = `
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: web, image: ` + testbed.DemoImage + `, imagePullPolicy: IfNotPresent, ports: [{containerPort: 8080, hostPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: web, image: ` + testbed.DemoImage + `, imagePullPolicy: IfNotPresent}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
`

// hosts is a machine with a firewall that becomes a node and is reset.
type hosts struct {
	*harness.Bed
	node     string
	firewall string
	addr     netip.Addr // the node's current address
	outside  harness.Place
}

// Hosts runs these steps for each common firewall: join a machine, reload its firewall, change its
// address, remove it, and compare the machine with its original state. It records failures and
// continues.
func Hosts(ctx context.Context, b *harness.Bed) error {
	m, err := b.Machine(ctx, "outside")
	if err != nil {
		return err
	}
	h := &hosts{Bed: b, node: b.Nodes[0], outside: machinePlace(m)}
	if h.addr, err = b.Addr(h.node); err != nil {
		return err
	}
	// Use a new machine, and record its state before its daemon first starts.
	if err := errors.Join(b.Wipe(ctx, h.node), b.UseDaemon("/bin/sh", "-c", hostsScript(), "hosts", "up")); err != nil {
		return err
	}
	var failed []error
	for i, firewall := range firewalls {
		h.firewall = firewall
		if err := h.start(ctx, i > 0); err != nil {
			return errors.Join(append(failed, fmt.Errorf("%s: start: %w", firewall, err))...)
		}
		failed = append(failed, h.try(ctx))
	}
	return errors.Join(failed...)
}

// start turns the machine into a node. With again, it uses the next firewall.
func (h *hosts) start(ctx context.Context, again bool) error {
	if again {
		if _, err := h.On(ctx, h.node, nil, "sh", "-c", "nft flush ruleset; echo "+h.firewall+" >/var/tmp/firewall"); err != nil {
			return err
		}
	}
	if err := h.Start(ctx, h.node); err != nil {
		return err
	}
	return h.LoadWebImage(ctx)
}

func (h *hosts) try(ctx context.Context) error {
	first, other := h.addr, h.addr.As4()
	other[3] = 199 // unused in the testbed
	var failed []error
	for _, p := range []harness.Check{
		{What: "pods and ports", Try: h.deploy},
		{What: "firewall reloaded", Try: func(ctx context.Context) (string, error) {
			if _, err := h.script(ctx, "firewall", h.firewall); err != nil {
				return "", err
			}
			return h.serves(ctx)
		}},
		{What: "another address", Try: func(ctx context.Context) (string, error) { return h.move(ctx, netip.AddrFrom4(other)) }},
		{What: "the first address again", Try: func(ctx context.Context) (string, error) { return h.move(ctx, first) }},
		{What: "reset", Try: h.reset},
	} {
		began := time.Now()
		measured, err := p.Try(ctx)
		if ctx.Err() != nil {
			return errors.Join(append(failed, ctx.Err())...)
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %s: %w", h.firewall, p.What, err))
			measured = "FAILED: " + err.Error()
		}
		h.Printf("%s: %s (%.1f s): %s", h.firewall, p.What, time.Since(began).Seconds(), measured)
	}
	return errors.Join(failed...)
}

func (h *hosts) script(ctx context.Context, args ...string) (string, error) {
	var out, errOut bytes.Buffer
	code, err := h.Exec(ctx, h.node, testbed.Command{
		Argv: append([]string{"sh", "-c", hostsScript(), "hosts"}, args...), Stdout: &out, Stderr: &errOut,
	})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit status %d: %s", code, bytes.TrimSpace(errOut.Bytes()))
	}
	if err != nil {
		return "", fmt.Errorf("%s on %s: %w", strings.Join(args, " "), h.node, err)
	}
	return out.String(), nil
}

func (h *hosts) deploy(ctx context.Context) (string, error) {
	err := h.Eventually(ctx, "make pods", func(ctx context.Context) error { // refused until the namespace has its service account
		var out bytes.Buffer
		code, err := h.Exec(ctx, h.node, testbed.Command{
			Argv: []string{"kubectl", "apply", "-f", "-"}, Stdin: strings.NewReader(hostsPods), Stdout: &out, Stderr: &out,
		})
		if err == nil && code != 0 {
			err = errors.New(out.String())
		}
		return err
	})
	if err != nil {
		return "", err
	}
	if _, err := h.Kubectl(ctx, h.node, "wait", "--for=condition=Ready", "--timeout=120s", "pod/web", "pod/client"); err != nil {
		return "", err
	}
	return h.serves(ctx)
}

// serves waits until all checks of pods and their ports pass, and names those that fail.
func (h *hosts) serves(ctx context.Context) (string, error) {
	client := (&harness.Space{Bed: h.Bed, Name: "default"}).PodPlace(h.node, "client")
	addr := func(port int32) string { return "http://" + net.JoinHostPort(h.addr.String(), fmt.Sprint(port)) + "/" }
	checks := map[string]func(context.Context) error{
		"names in a pod": func(ctx context.Context) error {
			_, err := client.Run(ctx, "query", "A", "web.default.svc.cluster.local")
			return err
		},
		"the API from a pod": func(ctx context.Context) error {
			// The API server responds that it expects TLS.
			out, err := client.Run(ctx, "get", "http://10.43.0.1:443/")
			if strings.Contains(out, "HTTPS server") || err != nil && strings.Contains(err.Error(), "400") {
				return nil
			}
			return fmt.Errorf("answered %q, %w", out, err)
		},
		"the Service from a pod":     func(ctx context.Context) error { return harness.Get(ctx, client, "http://web/") },
		"the host port from outside": func(ctx context.Context) error { return harness.Get(ctx, h.outside, addr(hostPort)) },
		"the host port on the node": func(ctx context.Context) error {
			return harness.Get(ctx, h.NodePlace(h.node), fmt.Sprintf("http://127.0.0.1:%d/", hostPort))
		},
		"the node port from outside": func(ctx context.Context) error { return harness.Get(ctx, h.outside, addr(nodePort)) },
	}
	patience, cancel := context.WithTimeout(ctx, hostsWithin)
	defer cancel()
	began := time.Now()
	var errs []error
	for _, what := range slices.Sorted(maps.Keys(checks)) {
		// Run each check at least once, however long the earlier ones took.
		if checks[what](ctx) != nil {
			errs = append(errs, h.Eventually(patience, what, checks[what]))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return "", err
	}
	return fmt.Sprintf("names, API, Service, host port and node port answer after %s", harness.Seconds(time.Since(began))), nil
}

// move gives the machine another address, like a router that has lost its DHCP lease.
func (h *hosts) move(ctx context.Context, to netip.Addr) (string, error) {
	if err := h.Readdress(h.node, to); err != nil {
		return "", err
	}
	h.addr = to
	began := time.Now()
	moved, cancel := context.WithTimeout(ctx, 2*hostsWithin)
	defer cancel()
	err := h.Eventually(moved, "Ready at its new address", func(ctx context.Context) error { return readyAt(ctx, h.Bed, h.node, h.node) })
	if err != nil {
		return "", err
	}
	took := time.Since(began)
	measured, err := h.serves(ctx)
	return fmt.Sprintf("Ready after %s; %s", harness.Seconds(took), measured), err
}

// reset removes the node and compares the machine with its original state.
func (h *hosts) reset(ctx context.Context) (string, error) {
	out, err := h.On(ctx, h.node, nil, "moot", "reset", "--yes")
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	was, err := h.On(ctx, h.node, nil, "cat", "/var/tmp/before")
	if err != nil {
		return "", err
	}
	is, err := h.script(ctx, "snapshot")
	if err != nil {
		return "", err
	}
	if changed := compare(was, is); len(changed) > 0 {
		return "", fmt.Errorf("the machine is not as it was (- before, + after):\n%s", strings.Join(changed, "\n"))
	}
	again, err := h.On(ctx, h.node, nil, "moot", "reset")
	if err == nil && !strings.Contains(again, "nothing of Moot") {
		err = fmt.Errorf("a second reset finds more: %s", again)
	}
	return fmt.Sprintf("the machine is as it was, in %d facts", strings.Count(is, "\n")), err
}

// compare lists the lines that are in only one of the snapshots.
func compare(was, is string) []string {
	count := map[string]int{}
	for line := range strings.Lines(is) {
		count[strings.TrimSpace(line)]++
	}
	for line := range strings.Lines(was) {
		count[strings.TrimSpace(line)]--
	}
	var out []string
	for line, n := range count {
		switch {
		case n > 0:
			out = append(out, "+ "+line)
		case n < 0:
			out = append(out, "- "+line)
		}
	}
	slices.SortFunc(out, func(a, b string) int { return strings.Compare(a[2:], b[2:]) })
	return out
}
