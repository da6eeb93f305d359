package main

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"
)

// TestSettingFormats covers the ways in which people write a setting.
func TestSettingFormats(t *testing.T) {
	name := func(o options) any { return o.NodeName }
	port := func(o options) any { return o.Port }
	xdp := func(o options) any { return o.ServiceXDP }
	pods := func(o options) any { return o.ClusterCIDR.String() }
	pool := func(o options) any { return o.LoadBalancerPool.String() }
	sans := func(o options) any { return o.TLSSANs }
	kubelet := func(o options) any { return o.KubeletArgs }
	for _, test := range []struct {
		file string
		of   func(options) any
		want any
	}{
		{"node-name: 007", name, "007"},
		{"node-name: 1e3", name, "1e3"},
		{"node-name: 0x10", name, "0x10"},
		{"node-name: 1_000", name, "1_000"},
		{"node-name: on", name, "on"},
		{"node-name: no", name, "no"},
		{"node-name: 2026-11-29", name, "2026-11-29"},
		{"node-name: 1.10", name, "1.10"},
		{"node-name: 'n1' # the first", name, "n1"},
		{"node-name: |\n  n1\n", name, "n1"},
		{"node-name: \"null\"", name, "null"},
		{"node-name: [n1]", name, "n1"},
		{"node-name:\tn1", name, "n1"},
		{"node-name: n1\u00a0", name, "n1"},
		{"--- # mine\nnode-name: n1\n---\n", name, "n1"},
		{"# mine\n---\nnode-name: n1", name, "n1"},

		{"port: 7444", port, 7444},
		{"port: '7444'", port, 7444},
		{"port: 7_444", port, 7444},
		{"port: 0x1d14", port, 7444},
		{"port: 07444", port, 7444},
		{"port: 7444.0", port, 7444},

		{"service-xdp: true", xdp, true},
		{"service-xdp: yes", xdp, true},
		{"service-xdp: 'on'", xdp, true},
		{"service-xdp: 1", xdp, true},
		{"service-xdp: Off", xdp, false},

		{"cluster-cidr: 10.44.0.0/16", pods, "10.44.0.0/16"},
		{"cluster-cidr: 10.44.0.0/16, fd44::/48", pods, "10.44.0.0/16,fd44::/48"},
		{"cluster-cidr: [10.44.0.0/16, 'fd44::/48']", pods, "10.44.0.0/16,fd44::/48"},
		{"cluster-cidr:\n- 10.44.0.0/16\n- fd44::/48", pods, "10.44.0.0/16,fd44::/48"},
		{"service-cidr: [10.45.0.0/16, 'fd45::/112']", func(o options) any { return o.ServiceCIDR.String() }, "10.45.0.0/16,fd45::/112"},
		{"load-balancer-pool: 192.0.2.50-192.0.2.60", pool, "192.0.2.50-192.0.2.60"},
		{"load-balancer-pool: [192.0.2.48/30, '2001:db8::50']", pool, "192.0.2.48-192.0.2.51,2001:db8::50"},
		{"load-balancer-pool:\n- 192.0.2.50\n- 192.0.2.52", pool, "192.0.2.50,192.0.2.52"},
		{"node-ip: [192.0.2.1, '2001:db8::1']", func(o options) any { return fmt.Sprint(o.NodeIP, o.NodeIP2) }, "192.0.2.1 2001:db8::1"},

		{"tls-san: \"a, b\"", sans, []string{"a", "b"}},
		{"tls-san: a,b,", sans, []string{"a", "b"}},
		{"tls-san: [a, 'b, c',]", sans, []string{"a", "b", "c"}},
		{"tls-san: []", sans, []string(nil)},
		{"kubelet-arg: node-labels=a=b,c=d", kubelet, []string{"node-labels=a=b,c=d"}},
		{"kubelet-arg: ['node-labels=a=b,c=d', max-pods=50]", kubelet, []string{"node-labels=a=b,c=d", "max-pods=50"}},
		{"kubelet-arg: &a [v=1]\ncontroller-arg: *a", func(o options) any { return o.ControllerArgs }, []string{"v=1"}},
	} {
		opts := loaded(t, test.file)
		if got := test.of(opts); !reflect.DeepEqual(got, test.want) {
			t.Errorf("%q: %#v, want %#v", test.file, got, test.want)
		}
	}
}

func TestFilesAsTheyAreSaved(t *testing.T) {
	const text = "# café\nnode-name: n1\nkubelet-arg:\n- max-pods=50\n"
	wide := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(text)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	for name, file := range map[string]string{
		"byte order mark":   "\ufeff" + text,
		"Windows line ends": strings.ReplaceAll(text, "\n", "\r\n"),
		"UTF-16":            string(wide),
		"no last line end":  strings.TrimSpace(text),
	} {
		if opts := loaded(t, file); opts.NodeName != "n1" || len(opts.KubeletArgs) != 1 || opts.KubeletArgs[0] != "max-pods=50" {
			t.Errorf("%s: name %q, arguments %q", name, opts.NodeName, opts.KubeletArgs)
		}
	}
	for _, file := range []string{"", "\n", "# nothing\n", "---\n", "{}", "null"} {
		if opts := loaded(t, file); opts.NodeName != "" {
			t.Errorf("%q: name %q", file, opts.NodeName)
		}
	}
}

// TestSettingsRefused checks that each error gives the line and a fix.
func TestSettingsRefused(t *testing.T) {
	for file, want := range map[string]string{
		"port: 1\nnode-name: a\nnode-name: b": `:3: node-name is set a second time, first on line 2`,
		"port: 1\n---\nnode-name: a":          `line 3: a second document`,
		"port: 1\n---\n---\nnode-name: a":     `line 4: a second document`,
		"\nnode-nam: a":                       `:2: unknown setting "node-nam"; moot up --help lists them`,
		"config: /x":                          `:1: unknown setting "config"`,
		"output: json":                        `:1: unknown setting "output"`, // a flag of other commands
		"node-name: [a, b]":                   `:1: node-name: takes one value, the list has 2`,
		"node-name:":                          `:1: node-name: must be a value`,
		"kubelet-arg:\n- a=b\n- max-pods: 50": `:3: kubelet-arg: must be a value or a list of values; an argument is written max-pods=value`,
		"port: many":                          `:1: port: "many" is not a whole number`,
		"service-xdp: maybe":                  `:1: service-xdp: "maybe" is not true or false`,
		"network: vlan":                       `:1: network: "vlan": must be auto, vxlan or none`,
		"node-ip: 192.0.2.1,":                 `:1: node-ip: "192.0.2.1,": not two IP addresses`,
		"cluster-cidr: [10.44.0.0/16, 'fd44::/48', 'fd45::/48']": `:1: cluster-cidr: `,
		"port: 1\nnode-name:\u00a0n1":                            `line 2 has the character U+00A0, which only looks like a space`,
		"kubelet-arg:\n\t- max-pods=50":                          `line 2 begins with a tab`,
		"node-name=n1":                                           `line 1: not a setting; write one per line, as name: value`,
		"node-name:n1":                                           `line 1: not a setting`,
		"node-name: caf\xe9":                                     `line 1: byte 0xe9 is not UTF-8 text`,
		"load-balancer-pool: 192.0.2.60-192.0.2.50":              `:1: load-balancer-pool: "192.0.2.60-192.0.2.50": ends before it begins`,
		"load-balancer: 192.0.2.50-192.0.2.60":                   `:1: load-balancer: "192.0.2.50-192.0.2.60": must be auto, nodes or none; addresses go into load-balancer-pool`,
		"tls-san: &a [*a]":                                       `line 1: `,
	} {
		_, err := load(t, file)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "config.yaml") {
			t.Errorf("%q:\n got %v\nwant %s", file, err, want)
		}
	}
	_, err := load(t, "port: many\nnode-name: n1\noverlay-port: x")
	if err == nil || !strings.Contains(err.Error(), ":1: port") || !strings.Contains(err.Error(), ":3: overlay-port") {
		t.Errorf("two mistakes: %v", err)
	}
}
