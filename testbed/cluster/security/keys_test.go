package security

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

// nodeKeys is a copy of a node's credentials.
type nodeKeys struct {
	files  map[string]string // of its key directory, by name
	tokens map[string]string // of service accounts, by a description
}

func keysOf(b *harness.Bed, node string) (nodeKeys, error) {
	keys := nodeKeys{files: map[string]string{}, tokens: map[string]string{}}
	dir := b.File(node, "/var/lib/moot/pki")
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		data, readErr := os.ReadFile(filepath.Join(dir, entry.Name()))
		keys.files[entry.Name()], err = string(data), errors.Join(err, readErr)
	}
	return keys, err
}

// tryKeys tries each credential on the matching port of each node.
func tryKeys(ctx context.Context, b *harness.Bed, keys nodeKeys, nodes []string, welcome bool) error {
	certs := map[string]tls.Certificate{}
	for _, name := range []string{"admin", "peer", "front-proxy-client"} {
		var err error
		if certs[name], err = tls.X509KeyPair([]byte(keys.files[name+".crt"]), []byte(keys.files[name+".key"])); err != nil {
			return fmt.Errorf("load certificate %s: %w", name, err)
		}
	}
	var errs []error
	for _, node := range nodes {
		addr, err := b.Addr(node)
		if err != nil {
			return err
		}
		api := "https://" + api(b, node) + "/api"
		results := map[string]error{
			"the API":             fetch(ctx, b, api, nil, certs["admin"]),
			"the API, as a proxy": fetch(ctx, b, api, http.Header{"X-Remote-User": {"somebody"}}, certs["front-proxy-client"]),
			"the kubelet":         fetch(ctx, b, "https://"+harness.HostPort(addr.String(), 10250)+"/pods", nil, certs["admin"]),
			"the members' port":   greet(ctx, b, certs["peer"], net.JoinHostPort(addr.String(), port)),
		}
		for what, token := range keys.tokens {
			results["the API, with "+what] = fetch(ctx, b, api, http.Header{"Authorization": {"Bearer " + token}})
		}
		for what, err := range results {
			if (err == nil) != welcome {
				errs = append(errs, fmt.Errorf("%s: %s: accepted %v, %w", node, what, err == nil, err))
			}
		}
	}
	return errors.Join(errs...)
}

func fetch(ctx context.Context, b *harness.Bed, url string, header http.Header, certs ...tls.Certificate) error {
	always := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &append(certs, tls.Certificate{})[0], nil
	} // whichever CAs the server names
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		TLSClientConfig:   &tls.Config{GetClientCertificate: always, InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return b.Dial(ctx, "", network, addr)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	maps.Copy(req.Header, header)
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("it answers %s", resp.Status)
	}
	return nil
}

// greet opens a gossip stream. The server keeps a member's stream open until the member sends
// something.
func greet(ctx context.Context, b *harness.Bed, cert tls.Certificate, addr string) error {
	raw, err := b.Dial(ctx, "", "tcp", addr)
	if err != nil {
		return err
	}
	conn := tls.Client(raw, &tls.Config{
		Certificates: []tls.Certificate{cert}, NextProtos: []string{"moot-gossip"}, InsecureSkipVerify: true,
	})
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return err
	}
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	if errors.Is(err, io.EOF) {
		return errors.New("it closes the connection")
	}
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return nil // it waits
	}
	return err
}
