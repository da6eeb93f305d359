package cloud

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// ErrNotFound means that the cloud answered, and has no such object.
var ErrNotFound = errors.New("not found in the cloud")

// maxAnswer bounds what a [Client] reads, in bytes.
const maxAnswer = 16 << 20

// Client calls a cloud's API. It does not retry; its callers do.
type Client struct {
	base string
	http *http.Client
}

// NewClient returns a client of the cloud at a URL, such as http://192.0.2.1:8080. Its
// requests go through an HTTP client, whose timeout bounds each.
func NewClient(base string, through *http.Client) (*Client, error) {
	u, err := url.Parse(base)
	if err != nil {
		return nil, fmt.Errorf("parse URL of the cloud: %w", err)
	}
	if u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return nil, fmt.Errorf("URL of the cloud %q: must be like http://192.0.2.1:8080", base)
	}
	if through.Timeout <= 0 {
		return nil, fmt.Errorf("timeout %s: must be positive", through.Timeout)
	}
	return &Client{base: strings.TrimSuffix(base, "/"), http: through}, nil
}

// Machine returns a machine by its ID.
func (c *Client) Machine(ctx context.Context, id string) (m Machine, err error) {
	return m, c.do(ctx, http.MethodGet, "/machines/"+url.PathEscape(id), nil, &m)
}

// Machines lists the machines with a name, or all if name is empty.
func (c *Client) Machines(ctx context.Context, name string) (list []Machine, err error) {
	return list, c.do(ctx, http.MethodGet, "/machines?name="+url.QueryEscape(name), nil, &list)
}

// PutMachine creates or updates a machine.
func (c *Client) PutMachine(ctx context.Context, m Machine) error {
	return c.do(ctx, http.MethodPut, "/machines/"+url.PathEscape(m.ID), m, nil)
}

// DeleteMachine deletes a machine.
func (c *Client) DeleteMachine(ctx context.Context, id string) error {
	return c.do(ctx, http.MethodDelete, "/machines/"+url.PathEscape(id), nil, nil)
}

// LoadBalancer returns a load balancer.
func (c *Client) LoadBalancer(ctx context.Context, name string) (b LoadBalancer, err error) {
	return b, c.do(ctx, http.MethodGet, "/load-balancers/"+url.PathEscape(name), nil, &b)
}

// LoadBalancers lists all load balancers.
func (c *Client) LoadBalancers(ctx context.Context) (list []LoadBalancer, err error) {
	return list, c.do(ctx, http.MethodGet, "/load-balancers", nil, &list)
}

// PutLoadBalancer creates or updates a load balancer, and returns it with its address.
func (c *Client) PutLoadBalancer(ctx context.Context, b LoadBalancer) (out LoadBalancer, err error) {
	return out, c.do(ctx, http.MethodPut, "/load-balancers/"+url.PathEscape(b.Name), b, &out)
}

// DeleteLoadBalancer deletes a load balancer.
func (c *Client) DeleteLoadBalancer(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "/load-balancers/"+url.PathEscape(name), nil, nil)
}

// Routes lists the routes of a cluster.
func (c *Client) Routes(ctx context.Context, cluster string) (list []Route, err error) {
	return list, c.do(ctx, http.MethodGet, "/routes?cluster="+url.QueryEscape(cluster), nil, &list)
}

// PutRoute creates or updates a route.
func (c *Client) PutRoute(ctx context.Context, r Route) error {
	return c.do(ctx, http.MethodPut, "/routes/"+url.PathEscape(r.Name), r, nil)
}

// DeleteRoute deletes a route.
func (c *Client) DeleteRoute(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "/routes/"+url.PathEscape(name), nil, nil)
}

// do sends in, unless it is nil, and reads the answer into out, unless that is nil.
func (c *Client) do(ctx context.Context, method, path string, in, out any) error {
	var body io.Reader
	if in != nil {
		text, err := json.Marshal(in)
		if err != nil {
			return fmt.Errorf("encode %s: %w", path, err)
		}
		body = bytes.NewReader(text)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, body)
	if err != nil {
		return fmt.Errorf("ask the cloud: %w", err)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return fmt.Errorf("ask the cloud: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	var refused refusal
	if resp.StatusCode/100 != 2 {
		_ = json.Unmarshal(text, &refused) // a proxy may respond in another format
	}
	switch {
	case err != nil:
		return fmt.Errorf("read %s %s: %w", method, path, err)
	case resp.StatusCode == http.StatusNotFound && refused.Error == codeNotFound:
		return fmt.Errorf("%s %s: %w", method, path, ErrNotFound)
	case resp.StatusCode/100 != 2:
		return fmt.Errorf("%s %s: the cloud answers %s: %s", method, path, resp.Status, bytes.TrimSpace(text[:min(len(text), 200)]))
	case out == nil:
		return nil
	}
	if err := json.Unmarshal(text, out); err != nil {
		return fmt.Errorf("decode %s %s: %w", method, path, err)
	}
	return nil
}
