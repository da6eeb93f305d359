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

// startsVariable counts, for the program that replaces this one, how often that
// has happened; maxStarts ends a loop.
const (
	startsVariable = "MOOT_STARTS"
	maxStarts      = 5
	loopWithin     = 10 * time.Minute // a start that lasted longer is not part of a loop
)

// restart is the error of a daemon that has stopped and has to be started again:
// the next start does what this one could not.
type restart struct {
	cause       error
	ran         time.Duration
	environment []string // the one that this program was started with
	log         *slog.Logger
}

func (r restart) Error() string { return r.cause.Error() }

// startAgain replaces this program by itself if err is a [restart], as a service
// manager would. If the daemon was asked to stop it does not: the next program
// would not know of that, and who asked waits for this process to end.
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

// replace returns only if it fails.
func (r restart) replace() error {
	starts, _ := strconv.Atoi(os.Getenv(startsVariable))               // absent: the first time
	if r.ran > loopWithin || errors.Is(r.cause, rotation.ErrRestart) { // planned, and once for each stage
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
