package disk

import (
	"fmt"
	"log/slog"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Options tunes Pebble for a small log that must be silent when idle: little memory,
// one compaction at a time, no compaction that reads trigger.
func Options(fs vfs.FS, cache *pebble.Cache, memTableBytes int, log *Logger) *pebble.Options {
	opts := &pebble.Options{
		FS:                          fs,
		Cache:                       cache,
		MemTableSize:                uint64(memTableBytes),
		MemTableStopWritesThreshold: 3,
		MaxOpenFiles:                200,
		L0CompactionThreshold:       8,
		L0StopWritesThreshold:       96,
		LBaseMaxBytes:               512 << 20, // an append-only log gains nothing from being rewritten
		FormatMajorVersion:          pebble.FormatNewest,
		CompactionConcurrencyRange:  func() (int, int) { return 1, 1 },
		Logger:                      log,
		EventListener: &pebble.EventListener{
			BackgroundError: func(err error) { log.Errorf("%v", err) },
			DataCorruption: func(info pebble.DataCorruptionInfo) {
				log.Errorf("damaged file %s: %v", info.Path, info.Details)
			},
		},
	}
	opts.Experimental.ReadSamplingMultiplier = -1
	for i := range opts.Levels {
		opts.Levels[i].BlockSize = 8 << 10
		opts.Levels[i].IndexBlockSize = 64 << 10
	}
	opts.EnsureDefaults()
	return opts
}

// Logger forwards Pebble's messages. A fatal message means that the database accepts no more
// writes. Logger then calls Fail instead of ending the process.
type Logger struct {
	Log  *slog.Logger
	Fail func(error)
}

// Infof implements [pebble.Logger] and discards the message.
func (l *Logger) Infof(string, ...any) {}

// Errorf implements [pebble.Logger].
func (l *Logger) Errorf(format string, args ...any) {
	l.Log.Warn("database error", "err", OneLine(fmt.Sprintf(format, args...)))
}

// Fatalf calls Fail and never returns, because Pebble relies on that. The goroutine blocks, with
// all its locks, until the process ends.
func (l *Logger) Fatalf(format string, args ...any) {
	l.Fail(fmt.Errorf("write log: %s", OneLine(fmt.Sprintf(format, args...))))
	select {}
}

// OneLine joins a multi-line Pebble error into one line.
func OneLine(s string) string {
	s = strings.ReplaceAll(s, "<corruption detail carrier>", "") // Pebble's internal marker
	return strings.Join(strings.Fields(s), " ")
}
