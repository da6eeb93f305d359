package config

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
)

// BypassProxy extends NO_PROXY so that requests within the cluster avoid an HTTP proxy, which could
// not reach their targets. External requests, such as image pulls, still use the proxy. It changes
// the process's environment and must run before the first request.
func (c *Config) BypassProxy() error {
	set := func(name string) bool { return os.Getenv(name) != "" || os.Getenv(strings.ToLower(name)) != "" }
	if !slices.ContainsFunc([]string{"HTTPS_PROXY", "HTTP_PROXY"}, set) {
		return nil
	}
	const noProxy = "NO_PROXY" // takes precedence over no_proxy
	list := []string{".svc", "." + c.ClusterDomain}
	for _, ip := range c.NodeIPs() {
		list = append(list, ip.String())
	}
	for _, network := range slices.Concat(c.ClusterCIDR.All(), c.ServiceCIDR.All()) {
		list = append(list, network.String())
	}
	if given := cmp.Or(os.Getenv(noProxy), os.Getenv(strings.ToLower(noProxy))); given != "" {
		list = append([]string{given}, list...)
	}
	if err := os.Setenv(noProxy, strings.Join(list, ",")); err != nil {
		return fmt.Errorf("exclude the cluster's networks from the proxy: %w", err)
	}
	// net/http reads the environment once, at the first request. Make it read now.
	_, _ = http.ProxyFromEnvironment(&http.Request{URL: &url.URL{}})
	// client-go reads the networks in NO_PROXY again for each new client, including the API
	// server's clients for kubelets, pods and Services. Members can have any address, so these
	// clients use the proxy only for host names.
	if err := os.Setenv(noProxy, strings.Join(append(list, "0.0.0.0/0", "::/0"), ",")); err != nil {
		return fmt.Errorf("exclude the members' addresses from the proxy: %w", err)
	}
	return nil
}
