package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// volumes is the directory that holds all volumes. Each has:
//
//	data/          what pods see
//	attached/N     its Nth attachment: a symbolic link to NODE/UID
//	detached/UID/  the tombstone of an attachment
//
// Only one node can create the next link. There is no lock, because a paused node
// would keep it.
type volumes string

func (v volumes) path(elem ...string) string { return filepath.Join(string(v), filepath.Join(elem...)) }

// attachment is one link of a volume.
type attachment struct {
	number int
	uid    string // of the VolumeAttachment
}

// holder returns the last attachment and, unless it was detached, its node.
func (v volumes) holder(volume string) (last attachment, node string, err error) {
	links, err := os.ReadDir(v.path(volume, "attached"))
	if err != nil || len(links) == 0 {
		return last, "", err
	}
	last.number = len(links)
	target, err := os.Readlink(v.path(volume, "attached", strconv.Itoa(last.number)))
	if err != nil {
		return last, "", err
	}
	node, last.uid, _ = strings.Cut(target, "/")
	if v.detached(volume, last.uid) {
		node = ""
	}
	return last, node, nil
}

func (v volumes) detached(volume, uid string) bool {
	_, err := os.Stat(v.path(volume, "detached", uid))
	return !errors.Is(err, fs.ErrNotExist)
}

// attach fails while another node has the volume. It is idempotent.
func (v volumes) attach(volume, node, uid string) error {
	if err := errors.Join(os.MkdirAll(v.path(volume, "data"), 0o755), os.MkdirAll(v.path(volume, "attached"), 0o755)); err != nil {
		return err
	}
	last, holder, err := v.holder(volume)
	switch {
	case err != nil:
		return err
	case v.detached(volume, uid):
		return fmt.Errorf("attach %s: attachment %s was detached", volume, uid)
	case last.uid == uid:
		return nil
	case holder != "" && holder != node:
		return fmt.Errorf("attach %s: it is attached to %s", volume, holder)
	}
	return os.Symlink(node+"/"+uid, v.path(volume, "attached", strconv.Itoa(last.number+1)))
}

// detach ends an attachment permanently. It is idempotent.
func (v volumes) detach(volume, uid string) error {
	return os.MkdirAll(v.path(volume, "detached", uid), 0o755)
}
