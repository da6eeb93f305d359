package leftover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const mountinfo = "/proc/self/mountinfo"

// namedMounts is the largest number of mounts that are listed by name. A node has at least one per
// container, but a user who mounted a disk into a volume must see it.
const namedMounts = 5

// busyFor is how long a file system may stay busy after the processes that used
// it were ended.
const busyFor = 10 * time.Second

// Mount is one mount point.
type Mount struct {
	Path   string
	Type   string // of the file system
	Source string // a device, for those that have one
}

// disk reports whether the file system is on a local disk. A lazy unmount would hide it from the
// processes that use it.
func (m Mount) disk() bool { return strings.HasPrefix(m.Source, "/dev/") }

// MountsBelow lists the mounts below dir, in the order for unmounting. It omits a mount on dir
// itself, and mounts under entries of dir that ours rejects.
func MountsBelow(dir string, ours func(name string) bool) ([]Mount, error) {
	data, err := os.ReadFile(mountinfo)
	if err != nil {
		return nil, fmt.Errorf("list mounts: %w", err)
	}
	return mountsBelow(string(data), Resolve(dir), ours), nil
}

// Mounts returns the item that unmounts everything that [MountsBelow] lists.
func Mounts(dir string, ours func(name string) bool) ([]Item, error) {
	mounts, err := MountsBelow(dir, ours)
	if err != nil || len(mounts) == 0 {
		return nil, err
	}
	name := fmt.Sprintf("mounts below %s: %d", dir, len(mounts))
	if len(mounts) <= namedMounts {
		paths := make([]string, 0, len(mounts))
		for _, m := range mounts {
			paths = append(paths, m.Path)
		}
		name = "mounts: " + strings.Join(paths, ", ")
	}
	return []Item{{
		Name:   name + " (unmounted; what is on them is not deleted)",
		Remove: func(ctx context.Context) error { return unmount(ctx, dir, ours) },
	}}, nil
}

// SelfBound returns the item that unmounts a directory that is bind-mounted on itself. The kubelet
// creates such a mount for mount propagation if the host's mounts are not shared.
func SelfBound(dir string) ([]Item, error) {
	data, err := os.ReadFile(mountinfo)
	if err != nil {
		return nil, fmt.Errorf("list mounts: %w", err)
	}
	if real := Resolve(dir); selfBound(string(data), real) {
		return []Item{{Name: "mount of " + dir + " on itself", Remove: func(context.Context) error {
			if err := unix.Unmount(real, unix.UMOUNT_NOFOLLOW|unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
				return fmt.Errorf("unmount %s: %w", dir, err)
			}
			return nil
		}}}, nil
	}
	return nil, nil
}

func selfBound(mountinfo, dir string) bool {
	type place struct{ device, root, path string }
	mounts := map[string]place{} // by mount ID
	for line := range strings.Lines(mountinfo) {
		f := strings.Fields(line) // mount ID, parent ID, device, root, path
		if len(f) < 5 {
			continue
		}
		m := place{device: f[2], root: unescape(f[3]), path: unescape(f[4])}
		mounts[f[0]] = m
		parent := mounts[f[1]]
		if m.path != dir || m.device != parent.device {
			continue
		}
		if inner, err := filepath.Rel(parent.path, dir); err == nil && filepath.Join(parent.root, inner) == m.root {
			return true
		}
	}
	return false
}

func mountsBelow(mountinfo, dir string, ours func(name string) bool) []Mount {
	var found []Mount
	for line := range strings.Lines(mountinfo) {
		left, right, ok := strings.Cut(strings.TrimSpace(line), " - ")
		l, r := strings.Fields(left), strings.Fields(right)
		if !ok || len(l) < 5 || len(r) < 2 {
			continue
		}
		m := Mount{Path: unescape(l[4]), Type: r[0], Source: unescape(r[1])}
		inner, isBelow := strings.CutPrefix(m.Path, strings.TrimSuffix(dir, "/")+"/")
		if name, _, _ := strings.Cut(inner, "/"); isBelow && ours(name) {
			found = append(found, m)
		}
	}
	slices.Reverse(found) // later mounts may hide earlier ones
	return found
}

// unescape decodes the kernel's octal escapes, such as \040 for a space.
func unescape(s string) string {
	var out strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+3 < len(s) {
			if c, err := strconv.ParseUint(s[i+1:i+4], 8, 8); err == nil {
				out.WriteByte(byte(c))
				i += 3
				continue
			}
		}
		out.WriteByte(s[i])
	}
	return out.String()
}

// unmount unmounts everything that [MountsBelow] lists. It waits for busy disks and reports those
// that stay busy. It detaches all other mounts lazily, because an unreachable file server would
// block forever.
func unmount(ctx context.Context, dir string, ours func(name string) bool) error {
	ctx, cancel := context.WithTimeout(ctx, busyFor)
	defer cancel()
	for {
		mounts, err := MountsBelow(dir, ours)
		if err != nil || len(mounts) == 0 {
			return err
		}
		var busy []error
		for _, m := range mounts {
			flags := unix.UMOUNT_NOFOLLOW
			if !m.disk() {
				flags |= unix.MNT_DETACH
			}
			err := unix.Unmount(m.Path, flags)
			switch {
			case err == nil || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT): // unmounted together with another
			case errors.Is(err, unix.EBUSY):
				busy = append(busy, fmt.Errorf("%s is in use: stop the processes that use it and try again", m.Path))
			default:
				return fmt.Errorf("unmount %s: %w", m.Path, err)
			}
		}
		select {
		case <-time.After(100 * time.Millisecond): // then look for mounts that were hidden
		case <-ctx.Done():
			return errors.Join(append(busy, context.Cause(ctx))...)
		}
	}
}

// Resolve follows the symbolic links in path. It returns path itself if that fails.
func Resolve(path string) string {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return real
	}
	return path
}
