package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/mootkube/moot/node/pki/rotation"
)

// startsVariable passes the number of restarts so far to the next process image. maxStarts ends a
// restart loop.
const (
	startsVariable = "MOOT_STARTS"
	maxStarts      = 5
	loopWithin     = 10 * time.Minute // a longer run resets the count
)

// restart is the error of a daemon that stopped and must start again, for example with a new
// address or new keys.
type restart struct {
	cause       error
	ran         time.Duration
	environment []string // the original environment of this process
	log         *slog.Logger
}

func (r restart) Error() string { return r.cause.Error() }

// startAgain re-executes this binary if err is a [restart]. It does not if the daemon was asked to
// stop: the new image would not know of the signal, and its sender is waiting for this process to
// exit.
func startAgain(err error, asked bool) error {
	again, ok := errors.AsType[restart](err)
	switch {
	case !ok:
		return err
	case asked:
		return nil
	}
	return again.replace()
}

// replace re-executes this binary. It returns only on failure.
func (r restart) replace() error {
	starts, _ := strconv.Atoi(os.Getenv(startsVariable))               // unset at the first start
	if r.ran > loopWithin || errors.Is(r.cause, rotation.ErrRestart) { // a rotation's restarts are planned, one per stage
		starts = 0
	}
	if starts++; starts > maxStarts {
		return fmt.Errorf("started again %d times: %w", maxStarts, r.cause)
	}
	program, err := os.Executable()
	if err != nil {
		return errors.Join(r.cause, err)
	}
	r.log.Warn("starting again", "err", r.cause)
	environment := slices.DeleteFunc(r.environment, func(v string) bool { return strings.HasPrefix(v, startsVariable+"=") })
	environment = append(environment, fmt.Sprintf("%s=%d", startsVariable, starts))
	return errors.Join(r.cause, syscall.Exec(program, os.Args, environment))
}
