// Package usage serves metrics.k8s.io from the API server, so that `kubectl top` and the
// HorizontalPodAutoscaler work without a metrics server.
//
// Nothing runs in the background. A request queries the kubelets of all nodes, unless a recent
// result is cached. Followers fetch the result from the leader, so that not every node queries
// every other. Kubelets compute rates themselves, so a new leader has correct values at once.
//
// No APIService is stored for the group. If a metrics server is installed, its APIService takes
// precedence until it is removed.
package usage

import (
	"fmt"

	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/client-go/kubernetes"
	corev1 "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/metrics/pkg/apis/metrics/v1beta1"
	metricsserver "sigs.k8s.io/metrics-server/pkg/api"
)

// Config is what the group's resources need.
type Config struct {
	Nodes corev1.NodeLister
	Pods  corev1.PodLister
	// Self connects to this node's API server, which proxies requests to the kubelets.
	Self *rest.Config
	// Leader returns the connection to the leader's API server, or nil if this node is the leader.
	Leader func() *rest.Config
}

// Install adds the API group to server.
func Install(server *genericapiserver.GenericAPIServer, cfg Config) error {
	self, err := kubernetes.NewForConfig(cfg.Self)
	if err != nil {
		return fmt.Errorf("serve resource metrics: %w", err)
	}
	s := &samples{cfg: cfg, self: self.CoreV1().RESTClient()}
	if err := preferServed(); err != nil {
		return fmt.Errorf("serve resource metrics: %w", err)
	}
	if err := metricsserver.Install(s, podLister{cfg.Pods}, cfg.Nodes, server, nil); err != nil {
		return fmt.Errorf("serve resource metrics: %w", err)
	}
	return nil
}

// preferServed makes discovery prefer the served version. The scheme also has a later one.
func preferServed() error {
	return metricsserver.Scheme.SetVersionPriority(v1beta1.SchemeGroupVersion)
}
