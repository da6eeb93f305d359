package main

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/cert"
)

// balancer forwards requests with their original credentials. Tokens and impersonation are headers,
// so they pass through. A client certificate belongs to its connection. Only the administrator's
// can be presented again, because its key is in the kubeconfig.
type balancer struct {
	servers []*url.URL
	count   atomic.Uint64

	admin    []byte // the administrator's certificate, DER
	asAdmin  http.Handler
	asNobody http.Handler // over connections without a client certificate
}

func newBalancer(config *rest.Config, servers []string) (*balancer, error) {
	if len(servers) == 0 {
		return nil, errors.New("no API servers given")
	}
	b := &balancer{}
	for _, s := range servers {
		u, err := url.Parse(s)
		if err != nil {
			return nil, fmt.Errorf("read URL of API server: %w", err)
		}
		if u.Scheme != "https" || u.Host == "" {
			return nil, fmt.Errorf("read URL of API server: %q is not https://HOST:PORT", s)
		}
		b.servers = append(b.servers, u)
	}
	if err := rest.LoadTLSFiles(config); err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	certs, err := cert.ParseCertsPEM(config.CertData)
	if err != nil {
		return nil, fmt.Errorf("read client certificate in kubeconfig: %w", err)
	}
	b.admin = certs[0].Raw
	if b.asAdmin, err = b.proxy(config); err != nil {
		return nil, err
	}
	b.asNobody, err = b.proxy(rest.AnonymousClientConfig(config))
	return b, err
}

func (b *balancer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch certs := r.TLS.PeerCertificates; {
	case len(certs) == 0:
		b.asNobody.ServeHTTP(w, r)
	case bytes.Equal(certs[0].Raw, b.admin):
		b.asAdmin.ServeHTTP(w, r)
	default:
		log.Printf("refused %s %s: it came with the certificate of %s", r.Method, r.URL, certs[0].Subject)
		http.Error(w, "the balancer can pass on no client certificate but the administrator's", http.StatusUnauthorized)
	}
}

// proxy forwards requests over connections that are authenticated by config. They use HTTP/1.1, the
// only version that can upgrade to streams.
func (b *balancer) proxy(config *rest.Config) (http.Handler, error) {
	tlsConfig, err := rest.TLSConfigFor(config)
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			server := b.servers[b.count.Add(1)%uint64(len(b.servers))]
			r.Out.URL.Scheme, r.Out.URL.Host = server.Scheme, server.Host
			r.Out.URL.RawQuery = r.In.URL.RawQuery // unchanged, even if it cannot be parsed
		},
		Transport: &http.Transport{
			TLSClientConfig:     tlsConfig,
			DisableCompression:  true, // that is between client and server
			MaxIdleConnsPerHost: 100,
			// Shorter than the API server's 90 s: a request must not meet a
			// connection that is being closed.
			IdleConnTimeout: 30 * time.Second,
		},
		ModifyResponse: func(r *http.Response) error {
			log.Printf("%d %s %s", r.StatusCode, r.Request.Method, r.Request.URL)
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			log.Printf("failed %s %s: %v", r.Method, r.URL, err)
			w.WriteHeader(http.StatusBadGateway)
		},
	}, nil
}
