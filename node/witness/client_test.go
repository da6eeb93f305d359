package witness

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/primary"
)

const token = "a-token-for-these-tests"

var _ primary.Witness = (*Client)(nil)

// addresses are only parsed. Those without a result are invalid.
var addresses = map[string]string{
	"witness":           "witness:7445",
	"w-1.example.:80":   "w-1.example.:80",
	"192.0.2.1":         "192.0.2.1:7445",
	"192.0.2.1:65535":   "192.0.2.1:65535",
	"2001:db8::1":       "[2001:db8::1]:7445",
	"[2001:db8::1]":     "[2001:db8::1]:7445",
	"[2001:db8::1]:80":  "[2001:db8::1]:80",
	"fe80::1%eth0":      "[fe80::1%eth0]:7445",
	"[fe80::1%eth0]:80": "[fe80::1%eth0]:80",

	"": "", ":80": "", "[]": "", "witness:": "", "witness:0": "", "witness:65536": "", "witness:https": "",
	"https://witness": "", "witness/path": "", "user@witness": "", "a,b": "", "a b": "", "witness\n": "", "a%b": "",
	"[2001:db8::1": "", "[[2001:db8::1]]": "", "fe80::1%eth0:80": "", "fe80::1%a/b": "",
}

func TestParseAddress(t *testing.T) {
	for address, want := range addresses {
		if got, err := parseAddress(address); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q, %v; want %q", address, got, err, want)
		}
	}
}

// An accepted address gives a URL with exactly that host.
func FuzzAddress(f *testing.F) {
	for address := range addresses {
		f.Add(address)
	}
	f.Fuzz(func(t *testing.T, address string) {
		c, err := NewClient(address, token, "c")
		if err != nil {
			return
		}
		if u, err := url.Parse(c.url); err != nil || u.Host != c.address || u.Path != "/v1/clusters/c" {
			t.Errorf("%q gives %q: %v", address, c.url, err)
		}
		if again, err := parseAddress(c.address); again != c.address {
			t.Errorf("%q gives %q, then %q: %v", address, c.address, again, err)
		}
	})
}

func TestCheckToken(t *testing.T) {
	for text, valid := range map[string]bool{token: true, "": false, token[:minTokenLength-1]: false, token + "\n": false, "a " + token: false} {
		if err := CheckToken(text); (err == nil) != valid {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestWrongToken(t *testing.T) {
	s := start(t, t.TempDir())
	right := s.client(t, "c")
	id := wantRecord(t, right, none)
	wrong, err := NewClient(s.address, token, "c")
	must(t, err)
	_, _, err = wrong.Read(t.Context())
	wantError(t, err, "different tokens")
	wantError(t, wrong.Replace(t.Context(), id, none.Ballot, record(1, "a")), "different tokens")

	// The server also checks, and does not rely on the client to close the connection.
	for _, certificates := range [][]tls.Certificate{wrong.transport.TLSClientConfig.Certificates, nil} {
		other := s.client(t, "c")
		other.transport.TLSClientConfig.Certificates = certificates
		if other.Replace(t.Context(), id, none.Ballot, record(1, "a")) == nil {
			t.Errorf("accepted a caller with %d wrong certificates", len(certificates))
		}
	}
	wantRecord(t, right, none)
}

func TestFrozenWitness(t *testing.T) {
	listener := listen(t)
	client, err := NewClient(listener.Addr().String(), token, "c")
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	failed := make(chan error, 1)
	go func() {
		_, _, err := client.Read(ctx)
		failed <- err
	}()
	conn, err := listener.Accept()
	must(t, err)
	defer func() { _ = conn.Close() }()
	must(t, conn.SetDeadline(time.Now().Add(10*time.Second)))
	_, err = conn.Read(make([]byte, 1)) // the handshake has begun
	must(t, err)
	cancel()
	wantError(t, <-failed, "canceled")
	if _, err := io.Copy(io.Discard, conn); err != nil {
		t.Errorf("the client keeps its connection: %v", err)
	}

	late, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	_, _, err = client.Read(late)
	wantError(t, err, "the witness at "+listener.Addr().String()+" does not answer")
}

func TestGarbageAnswers(t *testing.T) {
	for _, c := range []struct {
		status     int
		body, want string
	}{
		{http.StatusOK, "<html>", "invalid character"},
		{http.StatusOK, "{}", "no ID"},
		{http.StatusOK, `{"id":"w","record":1}`, "cannot unmarshal"},
		{http.StatusBadGateway, "", "502 Bad Gateway"},
	} {
		t.Run(c.want, func(t *testing.T) {
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(c.status)
				_, _ = io.WriteString(w, c.body)
			}))
			var err error
			server.TLS, err = tlsConfig(token)
			must(t, err)
			server.StartTLS()
			defer server.Close()
			client, err := NewClient(server.Listener.Addr().String(), token, "c")
			must(t, err)
			id, _, err := client.Read(t.Context())
			wantError(t, err, c.want)
			if id != "" {
				t.Errorf("got ID %q with an error", id)
			}
		})
	}
}
