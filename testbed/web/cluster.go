package main

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

const serviceAccount = "/var/run/secrets/kubernetes.io/serviceaccount/"

// askCluster calls the cluster's API over a new connection and returns the response. Like most
// clients, it rereads the token each time but reads the CA once.
func askCluster() http.HandlerFunc {
	client := sync.OnceValue(func() *http.Client {
		roots := x509.NewCertPool()
		ca, _ := os.ReadFile(serviceAccount + "ca.crt") // without it the request fails
		roots.AppendCertsFromPEM(ca)
		return &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots}}}
	})
	ask := func(r *http.Request) (*http.Response, error) {
		token, err := os.ReadFile(serviceAccount + "token")
		if err != nil {
			return nil, err
		}
		host := net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT"))
		req, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "https://"+host+"/api", nil)
		if err != nil {
			return nil, err
		}
		req.Header.Set("Authorization", "Bearer "+string(token))
		return client().Do(req)
	}
	return func(w http.ResponseWriter, r *http.Request) {
		resp, err := ask(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer func() { _ = resp.Body.Close() }()
		w.WriteHeader(resp.StatusCode)
		_, _ = io.Copy(w, resp.Body)
	}
}
