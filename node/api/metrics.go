package api

// Upstream's binaries register these metrics in their main packages. With them, every /metrics
// endpoint of this process has kubernetes_build_info, rest_client_* and workqueue_*, which common
// alert rules and dashboards use.
import (
	_ "k8s.io/component-base/metrics/prometheus/clientgo"
	_ "k8s.io/component-base/metrics/prometheus/version"
)
