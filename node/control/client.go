package control

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/backup"
	"github.com/mootkube/moot/node/pki/rotation"
)

// Client talks to the daemon on this machine over its control socket.
type Client struct {
	Socket string // the StatusSocket of its configuration
}

// CreateToken creates a join token.
func (c Client) CreateToken(ctx context.Context, want NewToken) (CreatedToken, error) {
	var made CreatedToken
	if err := c.ask(ctx, http.MethodPost, "/tokens", want, &made); err != nil {
		return CreatedToken{}, err
	}
	if made.MaxUses != want.Uses {
		return CreatedToken{}, errors.Join(errors.New("the daemon runs an older version, which cannot limit uses; restart it"), c.RevokeToken(ctx, made.ID))
	}
	return made, nil
}

// Tokens lists the join tokens, without their secrets.
func (c Client) Tokens(ctx context.Context) ([]ListedToken, error) {
	var list []ListedToken
	return list, c.ask(ctx, http.MethodGet, "/tokens", nil, &list)
}

// RevokeToken revokes a join token.
func (c Client) RevokeToken(ctx context.Context, id string) error {
	return c.ask(ctx, http.MethodDelete, "/tokens/"+url.PathEscape(id), nil, nil)
}

// Conflicts lists the values that lost in merges of concurrent changes. The values of Secrets are
// redacted unless secrets is true.
func (c Client) Conflicts(ctx context.Context, secrets bool) ([]Conflict, error) {
	var list []Conflict
	err := c.ask(ctx, http.MethodGet, "/conflicts", nil, &list)
	for i := range list {
		if !secrets {
			list[i].redact()
		}
	}
	return list, err
}

// RotateKeys starts a rotation of the members' keys.
func (c Client) RotateKeys(ctx context.Context) (rotation.Status, error) {
	var s rotation.Status
	return s, c.ask(ctx, http.MethodPost, "/keys/rotation", nil, &s)
}

// RotateAllKeys starts a rotation of all keys, including those of Kubernetes.
func (c Client) RotateAllKeys(ctx context.Context, grace time.Duration) (rotation.Status, error) {
	var s rotation.Status
	return s, c.ask(ctx, http.MethodPost, "/keys/full-rotation?grace="+url.QueryEscape(grace.String()), nil, &s)
}

// Rotation returns the progress of the last rotation.
func (c Client) Rotation(ctx context.Context) (rotation.Status, error) {
	var s rotation.Status
	return s, c.ask(ctx, http.MethodGet, "/keys/rotation", nil, &s)
}

// Leave removes this node from the cluster. The daemon then exits.
func (c Client) Leave(ctx context.Context, say func(string)) error {
	return c.follow(ctx, http.MethodPost, "/leave", nil, say)
}

// Remove removes another member from the cluster. Removing a live member requires force.
func (c Client) Remove(ctx context.Context, name string, force bool, say func(string)) error {
	path := "/members/" + url.PathEscape(name)
	if force {
		path += "?force=true"
	}
	return c.follow(ctx, http.MethodDelete, path, nil, say)
}

// Restore applies a backup to the running cluster as new writes.
func (c Client) Restore(ctx context.Context, path string, dry bool, say func(string)) error {
	file, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("open backup: %w", err)
	}
	defer file.Close() //nolint:errcheck // it was only read
	query := ""
	if dry {
		query = "?dry-run=true"
	}
	return c.follow(ctx, http.MethodPost, "/restore"+query, file, say)
}

// Backup writes a backup of the cluster to path, which must not exist. Only the owner can read the
// file. progress receives the number of bytes written so far.
func (c Client) Backup(ctx context.Context, path string, progress func(int64)) (backup.Summary, error) {
	if _, err := os.Lstat(path); err == nil {
		return backup.Summary{}, fmt.Errorf("write %s: it exists already; choose another name", path)
	}
	file, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-")
	if err != nil {
		return backup.Summary{}, fmt.Errorf("write backup: %w", err)
	}
	summary, err := c.fetchBackup(ctx, file, progress)
	err = errors.Join(err, file.Close())
	if err == nil {
		if err = publishFile(file.Name(), path, os.Link); errors.Is(err, fs.ErrExist) {
			err = fmt.Errorf("write %s: it exists already; choose another name", path)
		}
	}
	if removeErr := os.Remove(file.Name()); !errors.Is(removeErr, fs.ErrNotExist) {
		err = errors.Join(err, removeErr)
	}
	if err == nil {
		err = atomicfile.SyncDir(filepath.Dir(path))
	}
	return summary, err
}

// publishFile gives the file at path the new name, and fails if that name exists. The old path may
// remain.
func publishFile(path, name string, link func(path, name string) error) error {
	err := link(path, name)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EOPNOTSUPP) { // FAT, for example, has no hard links
		err = unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, name, unix.RENAME_NOREPLACE)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

func (c Client) fetchBackup(ctx context.Context, file *os.File, progress func(int64)) (backup.Summary, error) {
	resp, err := c.do(ctx, http.MethodGet, "/backup", nil)
	if err != nil {
		return backup.Summary{}, err
	}
	defer resp.Body.Close() //nolint:errcheck // it has been read, or its error returned
	_, err = io.Copy(file, &countingReader{in: resp.Body, report: progress})
	if cause := resp.Trailer.Get(backupTrailer); cause != "" {
		return backup.Summary{}, fmt.Errorf("write backup: %s", cause)
	}
	if err != nil {
		return backup.Summary{}, fmt.Errorf("write backup: %w", err)
	}
	if err := file.Sync(); err != nil {
		return backup.Summary{}, fmt.Errorf("write backup: %w", err)
	}
	// Read the file back to verify it.
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return backup.Summary{}, fmt.Errorf("check backup: %w", err)
	}
	return backup.Verify(file)
}

// countingReader reports how many bytes have been read.
type countingReader struct {
	in     io.Reader
	report func(int64)
	n      int64
}

func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.in.Read(p)
	c.n += int64(n)
	c.report(c.n)
	return n, err
}

// ask sends one request and decodes the response into out, unless out is nil.
func (c Client) ask(ctx context.Context, method, path string, body, out any) error {
	var in io.Reader
	if body != nil {
		data, err := json.Marshal(body)
		if err != nil {
			return fmt.Errorf("encode request: %w", err)
		}
		in = bytes.NewReader(data)
	}
	resp, err := c.do(ctx, method, path, in)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // the answer has been read, or its error returned
	if out == nil {
		return nil
	}
	if err := json.NewDecoder(resp.Body).Decode(out); err != nil {
		return fmt.Errorf("read the daemon's response: %w", err)
	}
	return nil
}

// follow sends one request and calls say for each progress step until the request is done.
func (c Client) follow(ctx context.Context, method, path string, body io.Reader, say func(string)) error {
	resp, err := c.do(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // it has been read, or its error returned
	steps := json.NewDecoder(resp.Body)
	for {
		var s step
		switch err := steps.Decode(&s); {
		case err != nil:
			return fmt.Errorf("the daemon stopped before it finished: %w", err)
		case s.Error != "":
			return errors.New(s.Error)
		case s.Done:
			return nil
		}
		say(s.Say)
	}
}

// do sends one request. It turns any status other than 200 into an error.
func (c Client) do(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	client := &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", c.Socket)
		},
		DisableKeepAlives: true,
	}}
	req, err := http.NewRequestWithContext(ctx, method, "http://moot"+path, body)
	if err != nil {
		return nil, fmt.Errorf("contact the daemon: %w", err)
	}
	resp, err := client.Do(req)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return nil, ErrNotRunning
	case errors.Is(err, fs.ErrPermission):
		return nil, errors.New("no permission to contact the daemon; run it with sudo")
	case err != nil:
		return nil, fmt.Errorf("contact the daemon: %w", err)
	case resp.StatusCode == http.StatusOK:
		return resp, nil
	}
	defer resp.Body.Close() //nolint:errcheck // it is an error already
	text, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	var p problem
	if err == nil && json.Unmarshal(text, &p) == nil && p.Error != "" {
		return nil, errors.New(p.Error)
	}
	if resp.StatusCode == http.StatusNotFound {
		return nil, errors.New("the daemon does not know this request; if it runs an older version than this command, restart it")
	}
	return nil, fmt.Errorf("request to the daemon failed: %s: %s", resp.Status, bytes.TrimSpace(text))
}

// ErrNotRunning means that no daemon answers on the status socket.
var ErrNotRunning = errors.New("no moot is running on this machine; start it with: sudo systemctl start moot, or in the foreground: sudo moot up")

// FetchStatus returns the status of the daemon that listens on socket.
func FetchStatus(ctx context.Context, socket string) (Status, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var s Status
	if err := (Client{Socket: socket}).ask(ctx, http.MethodGet, "/status", nil, &s); err != nil {
		return Status{}, err
	}
	return s, nil
}
