package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed/heartbeat"
)

// logIdentity appends a heartbeat to a file every 50 ms, until SIGTERM or for the
// seconds in args. The identity is $IDENTITY, or else the pod's name.
func logIdentity(file string, args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	var done <-chan time.Time
	if len(args) > 0 {
		d, err := time.ParseDuration(args[0] + "s")
		if err != nil {
			return err
		}
		done = time.After(d)
	}
	volume, err := firstUse("/data/first-use")
	if err != nil {
		return err
	}
	log, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	self := heartbeat.Process{
		Identity: cmp.Or(os.Getenv("IDENTITY"), os.Getenv("POD")), UID: os.Getenv("POD_UID"), Node: os.Getenv("NODE"),
		Started: heartbeat.Now(), Volume: volume,
	}
	for tick := time.Tick(50 * time.Millisecond); ; {
		line, err := heartbeat.Beat{Process: self, At: heartbeat.Now()}.Line()
		if err != nil {
			return err
		}
		if _, err := log.Write(line); err != nil {
			return err
		}
		select {
		case <-tick:
		case <-done:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// firstUse returns when a volume was first used, or zero if none is mounted. The
// time is kept in a symbolic link, which is created in one step.
func firstUse(link string) (time.Duration, error) {
	err := os.Symlink(heartbeat.Now().String(), link)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return 0, err
	}
	text, err := os.Readlink(link)
	if err != nil {
		return 0, err
	}
	return time.ParseDuration(text)
}
