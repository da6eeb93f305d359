package failover

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"

	"k8s.io/client-go/rest"
)

// Wrap routes a client's requests to the chosen server. It does not change a client that points to
// another server than the first, uses its own proxy, or does not verify certificates against its
// own CA.
func (c *Chooser) Wrap(config *rest.Config) {
	if config.Host != "https://"+c.first.String() || config.Proxy != nil || config.Insecure {
		return
	}
	settings, err := rest.TLSConfigFor(config)
	if err != nil || settings == nil || settings.RootCAs == nil { // the client's first request reports the error
		return
	}
	if config.ServerName == "" {
		config.ServerName = c.first.Addr().String()
	}
	// The probe does not need the client's certificate.
	check := &tls.Config{RootCAs: settings.RootCAs, ServerName: config.ServerName, MinVersion: tls.VersionTLS12}
	config.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return &transport{chooser: c, check: check, next: next}
	})
}

// transport routes requests to the chosen server. It sits below the layer that adds credentials and
// above the one that connects. A dialer would not work, because upgraded connections (exec,
// port-forward) do not use the client's dialer.
type transport struct {
	chooser *Chooser
	check   *tls.Config
	next    http.RoundTripper
}

// RoundTrip sends a request. If the server cannot be dialed, it tries another. It never resends a
// request that may have arrived.
func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) {
	server := t.chooser.server(req.Context(), t.check)
	resp, err := t.next.RoundTrip(withHost(req, server))
	if err == nil {
		return resp, nil
	}
	t.chooser.drop(server)
	again := unsent(req, err)
	if again == nil {
		return nil, err
	}
	other := t.chooser.server(req.Context(), t.check)
	if other == server {
		return nil, err
	}
	return t.next.RoundTrip(withHost(again, other))
}

// WrappedRoundTripper lets client-go find the TLS settings below.
func (t *transport) WrappedRoundTripper() http.RoundTripper { return t.next }

func withHost(req *http.Request, server netip.AddrPort) *http.Request {
	req = req.Clone(req.Context())
	req.URL.Host = server.String()
	return req
}

// unsent returns the request to resend after an error. It returns nil if the request may have
// arrived or its body cannot be read again.
func unsent(req *http.Request, err error) *http.Request {
	if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "dial" {
		return nil
	}
	if req.Body == nil || req.Body == http.NoBody {
		return req
	}
	if req.GetBody == nil {
		return nil
	}
	body, err := req.GetBody()
	if err != nil {
		return nil
	}
	again := req.Clone(req.Context())
	again.Body = body
	return again
}
