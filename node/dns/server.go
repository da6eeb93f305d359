package dns

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	stdnet "net"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
)

const (
	settle       = 100 * time.Millisecond // changes within this time are batched
	resolvCheck  = 15 * time.Second       // interval at which the host's resolv.conf is checked
	waitConfig   = 5 * time.Second        // wait for the ConfigMap at startup, before the defaults are served
	retryStart   = 10 * time.Second       // delay after a failed start
	retryPublish = 2 * time.Second        // delay after a failed write of the EndpointSlice
	republish    = time.Minute            // interval at which the EndpointSlice is written again
)

// Server is a node's DNS server.
type Server struct {
	cfg    Config
	client kubernetes.Interface
	port   uint16 // of [Config.Listen]
	relays relays // used only by Run
}

// New returns a server. It starts nothing.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check DNS settings: %w", err)
	}
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	return &Server{cfg: cfg, client: client, port: port, relays: relays{}}, nil
}

// Run serves until ctx ends, and then returns nil. The listen addresses must exist. ready may be
// nil. It is called once, when queries are answered and this server is an endpoint of the Service.
// If the server cannot start, Run retries and reports each error to [Config.Idle].
func (s *Server) Run(ctx context.Context, ready func()) (err error) {
	trigger := wake.New()
	source, err := s.watchConfig(trigger)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer source.stop()
	defer cancel()
	source.start(ctx)

	defer func() { err = errors.Join(err, s.relays.keep(nil)) }()
	dns := newInstance(s.cfg.StateDir, s.cfg.Suspicion, s.cfg.RestoreKlog)
	defer func() { err = errors.Join(err, dns.stop()) }()
	if !source.waitSynced(ctx, waitConfig) {
		s.cfg.Log.Warn("DNS configuration cannot be read from the API yet, starting without it")
	}
	if !s.begin(ctx, dns, source, trigger) || !s.publish(ctx) {
		return nil
	}
	if ready != nil {
		ready()
	}
	ticker := time.NewTicker(resolvCheck)
	defer ticker.Stop()
	again := time.NewTicker(republish)
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-trigger:
			if !wake.Sleep(ctx, settle) {
				return nil
			}
		case <-ticker.C:
		case <-again.C:
			if err := s.writeSlices(ctx); err != nil && ctx.Err() == nil {
				s.cfg.Log.Warn("cannot update the DNS server's EndpointSlice", "err", err)
			}
			continue
		}
		if err := s.reload(dns, source); err != nil {
			return err
		}
	}
}

// begin loads a configuration, trying until ctx ends.
func (s *Server) begin(ctx context.Context, dns *instance, source *configSource, trigger <-chan struct{}) bool {
	logged := ""
	for {
		// Probe first: CoreDNS leaks what it has started when it finds a port in use.
		err := s.probe()
		if err == nil {
			err = s.reload(dns, source)
		}
		if err == nil {
			return true
		}
		if logged != err.Error() {
			logged = err.Error()
			s.cfg.Log.Error("DNS does not answer on this node, retrying", "err", err)
		}
		if s.cfg.Idle != nil {
			s.cfg.Idle(err)
		}
		timer := time.NewTimer(retryStart)
		select {
		case <-ctx.Done():
		case <-trigger:
		case <-timer.C:
		}
		timer.Stop()
		if ctx.Err() != nil {
			return false
		}
	}
}

// probe returns an error if one of the ports cannot be bound.
func (s *Server) probe() error {
	for _, addr := range s.cfg.Listen {
		at := netip.AddrPortFrom(addr, s.port)
		packets, err := stdnet.ListenUDP("udp", stdnet.UDPAddrFromAddrPort(at))
		if err == nil {
			err = packets.Close()
		}
		if err != nil {
			return err
		}
		streams, err := stdnet.ListenTCP("tcp", stdnet.TCPAddrFromAddrPort(at))
		if err == nil {
			err = streams.Close()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reload loads the current configuration. A bad one is logged and changes nothing. It returns an
// error only if no configuration at all can run.
func (s *Server) reload(dns *instance, source *configSource) error {
	corefile, custom := source.current()
	if corefile == "" {
		corefile = DefaultCorefile(s.cfg.Domain)
	}
	env := environment{listen: s.cfg.Listen, kubeconfig: s.cfg.Kubeconfig}
	if r, ok := pickResolver(s.cfg.ResolvConf, slices.Concat(s.cfg.Service, s.cfg.Listen)); ok {
		var err error
		if env.upstream, err = r.upstream(s.relays); err != nil {
			s.cfg.Log.Warn("cannot use one of the host's nameservers", "err", err)
		}
		source.noteUpstream(r)
	}
	text, notes, err := rewrite(corefile, custom, env)
	var refused string
	if err == nil {
		// If the host's nameservers changed, CoreDNS must reload even with the same Corefile.
		text = "# upstream " + source.upstream + "\n" + text
		if refused = text; text == dns.corefile {
			return nil
		}
	} else {
		refused = err.Error()
	}
	logged := refused == source.refused
	if logged && dns.running != nil {
		return nil
	}
	if err == nil {
		for _, note := range notes {
			s.cfg.Log.Info("Corefile adapted", "note", note)
		}
		if err = dns.load(text); err == nil {
			source.refused = ""
			s.cfg.Log.Info("DNS configuration loaded", "listen", s.cfg.Listen)
			return nil
		}
	}
	source.refused = refused
	switch {
	case dns.running != nil:
		s.cfg.Log.Error("DNS configuration not loaded, keeping the previous one; correct the ConfigMap kube-system/coredns", "err", err)
		return nil
	case !logged:
		s.cfg.Log.Error("DNS configuration not loaded; correct the ConfigMap kube-system/coredns", "err", err)
	}
	return s.fallBack(dns, env, err)
}

// fallBack starts DNS with another configuration if the user's fails to load at startup.
func (s *Server) fallBack(dns *instance, env environment, cause error) error {
	if dns.loadLastGood() == nil {
		s.cfg.Log.Warn("DNS runs with the last configuration that loaded")
		return nil
	}
	text, _, err := rewrite(DefaultCorefile(s.cfg.Domain), nil, env)
	if err == nil {
		err = dns.load(text)
	}
	if err != nil {
		return fmt.Errorf("start DNS: %w", errors.Join(cause, err))
	}
	s.cfg.Log.Warn("DNS runs with the built-in configuration")
	return nil
}

// publish registers this server with the Service, retrying until ctx ends.
func (s *Server) publish(ctx context.Context) bool {
	logged := ""
	for {
		err := s.writeSlices(ctx)
		if err == nil {
			return true
		}
		if ctx.Err() == nil && logged != err.Error() {
			s.cfg.Log.Warn("cannot register the DNS server with its Service, retrying", "err", err)
			logged = err.Error()
		}
		if !wake.Sleep(ctx, retryPublish) {
			return false
		}
	}
}

func (s *Server) writeSlices(ctx context.Context) error {
	node, err := s.client.CoreV1().Nodes().Get(ctx, s.cfg.NodeName, metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("read own node: %w", err)
	}
	force := true
	for _, addr := range s.cfg.Listen {
		slice := endpointSlice(s.cfg.NodeName, node.UID, addr)
		body, err := json.Marshal(slice)
		if err != nil {
			return fmt.Errorf("encode endpoint slice: %w", err)
		}
		_, err = s.client.DiscoveryV1().EndpointSlices(namespace).Patch(ctx, slice.Name, types.ApplyPatchType, body,
			metav1.PatchOptions{FieldManager: fieldManager, Force: &force})
		if err != nil {
			return fmt.Errorf("write endpoint slice: %w", err)
		}
	}
	return nil
}

// configSource is the user's configuration from the API. Except for the informers, only Run's
// goroutine uses it.
type configSource struct {
	factories []informers.SharedInformerFactory
	informers []cache.SharedIndexInformer
	upstream  string // the host's nameservers at the last check
	refused   string // the configuration that failed, so that it is tried and logged once
}

func (s *Server) watchConfig(trigger wake.Signal) (*configSource, error) {
	poke := trigger.Fire
	source := &configSource{}
	for _, name := range []string{configName, customName} {
		factory := informers.NewSharedInformerFactoryWithOptions(s.client, 0, informers.WithNamespace(namespace),
			informers.WithTweakListOptions(func(o *metav1.ListOptions) {
				o.FieldSelector = fields.OneTermEqualSelector(metav1.ObjectNameField, name).String()
			}))
		informer := factory.Core().V1().ConfigMaps().Informer()
		_, err := informer.AddEventHandler(kube.OnChange(poke))
		if err != nil {
			return nil, fmt.Errorf("watch ConfigMap %s: %w", name, err)
		}
		source.factories = append(source.factories, factory)
		source.informers = append(source.informers, informer)
	}
	return source, nil
}

func (c *configSource) start(ctx context.Context) {
	for _, f := range c.factories {
		f.Start(ctx.Done())
	}
}

func (c *configSource) stop() {
	for _, f := range c.factories {
		f.Shutdown()
	}
}

func (c *configSource) waitSynced(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return cache.WaitForCacheSync(ctx.Done(), c.informers[0].HasSynced, c.informers[1].HasSynced)
}

// current returns the user's Corefile, "" if there is none, and the snippets.
func (c *configSource) current() (corefile string, custom map[string]string) {
	if m := c.configMap(0, configName); m != nil {
		corefile = m.Data["Corefile"]
	}
	if m := c.configMap(1, customName); m != nil {
		custom = m.Data
	}
	return corefile, custom
}

func (c *configSource) configMap(i int, name string) *corev1.ConfigMap {
	obj, ok, err := c.informers[i].GetStore().GetByKey(namespace + "/" + name)
	if err != nil || !ok {
		return nil
	}
	m, _ := obj.(*corev1.ConfigMap)
	return m
}

func (c *configSource) noteUpstream(r resolver) { c.upstream = fmt.Sprint(r.servers) }
