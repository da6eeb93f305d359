package runtime

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"
)

// logHook forwards containerd's log entries to slog. Its info level becomes debug, because
// containerd logs at least one line for each call.
type logHook struct {
	log *slog.Logger
	// building is set while the server starts. Warnings in that phase are about optional host
	// features and become debug; missing required features are errors.
	building atomic.Bool
}

func (h *logHook) Levels() []logrus.Level { return logrus.AllLevels }

func (h *logHook) Fire(e *logrus.Entry) error {
	level := logLevel(e.Level)
	if level == slog.LevelWarn && h.building.Load() {
		level = slog.LevelDebug
	}
	ctx := e.Context
	if ctx == nil {
		ctx = context.Background()
	}
	if !h.log.Enabled(ctx, level) {
		return nil
	}
	when := e.Time
	if when.IsZero() {
		when = time.Now()
	}
	rec := slog.NewRecord(when, level, e.Message, 0)
	for _, key := range slices.Sorted(maps.Keys(e.Data)) {
		rec.AddAttrs(slog.Any(key, e.Data[key]))
	}
	return h.log.Handler().Handle(ctx, rec)
}

func logLevel(l logrus.Level) slog.Level {
	switch l {
	case logrus.PanicLevel, logrus.FatalLevel, logrus.ErrorLevel:
		return slog.LevelError
	case logrus.WarnLevel:
		return slog.LevelWarn
	default:
		return slog.LevelDebug
	}
}

// discard is logrus' output and formatter, since the hook does the logging.
type discard struct{}

func (discard) Write(p []byte) (int, error)          { return len(p), nil }
func (discard) Format(*logrus.Entry) ([]byte, error) { return nil, nil }
