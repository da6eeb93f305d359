package witness

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/mootkube/moot/gossip/primary"
)

// Client is a cluster's [primary.Witness].
type Client struct {
	address, url string
	transport    *http.Transport
}

var (
	errAddress = errors.New("must be HOST or HOST:PORT")
	hostName   = regexp.MustCompile(`^[\w.-]+$`) // also fits an IPv4 address and an IPv6 zone
)

// parseAddress returns HOST:PORT. An IPv6 address needs brackets only before a port.
func parseAddress(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port = address, DefaultPort
		if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
			host = host[1 : len(host)-1]
		}
	}
	ip, err := netip.ParseAddr(host)
	isIP := err == nil && (ip.Zone() == "" || hostName.MatchString(ip.Zone()))
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || !isIP && !hostName.MatchString(host) {
		return "", errAddress
	}
	return net.JoinHostPort(host, port), nil
}

// NewClient takes the witness's address as HOST or HOST:PORT. It does not connect.
func NewClient(address, token, cluster string) (*Client, error) {
	address, err := parseAddress(address)
	if err != nil {
		return nil, err
	}
	config, err := tlsConfig(token)
	if err != nil {
		return nil, err
	}
	base := url.URL{Scheme: "https", Host: address} // escapes an IPv6 zone
	return &Client{
		address: address, url: base.String() + "/v1/clusters/" + url.PathEscape(cluster),
		// A tie comes with a network fault, which may have broken an idle connection.
		transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true},
	}, nil
}

// Read returns the witness's ID and its record of the cluster.
func (c *Client) Read(ctx context.Context) (string, primary.Record, error) {
	var m message
	body, err := c.call(ctx, http.MethodGet, nil)
	if err == nil {
		err = json.Unmarshal(body, &m)
	}
	if err == nil && m.ID == "" {
		err = errors.New("its answer has no ID")
	}
	if err != nil {
		return "", primary.Record{}, c.wrap(err)
	}
	return m.ID, m.Record, nil
}

// Replace stores next if the witness has this ID and its record is still of ballot seen.
func (c *Client) Replace(ctx context.Context, id string, seen primary.Ballot, next primary.Record) error {
	body, err := json.Marshal(message{ID: id, Seen: seen, Record: next})
	if err == nil {
		_, err = c.call(ctx, http.MethodPut, body)
	}
	return c.wrap(err)
}

func (c *Client) wrap(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the witness at %s does not answer", c.address)
	}
	return fmt.Errorf("ask the witness at %s: %w", c.address, err)
}

func (c *Client) call(ctx context.Context, method string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	// Otherwise the transport keeps connecting after ctx has ended, forever if the witness is
	// frozen.
	defer c.transport.CloseIdleConnections()
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	body, err = io.ReadAll(io.LimitReader(response.Body, maxBody))
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%.200s", cmp.Or(string(bytes.TrimSpace(body)), response.Status))
	}
	return body, err
}
