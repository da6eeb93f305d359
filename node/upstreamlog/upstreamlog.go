// Package upstreamlog sends the logs of Kubernetes and CoreDNS to the daemon's logger.
package upstreamlog

import (
	"context"
	stdlog "log"
	"log/slog"
	"strings"

	"k8s.io/klog/v2"
)

// Redirect sends upstream's klog output to log. Info becomes debug, because even an
// idle cluster logs hundreds of such lines. Lines from the standard library's logger, such as
// CoreDNS's, get the level that their text names.
func Redirect(log *slog.Logger) {
	klog.SetSlogLogger(slog.New(upstreamHandler{log.Handler()}))
	stdlog.SetFlags(0)
	stdlog.SetOutput(lineLogger{log})
}

// lineLogger logs each write as one record.
type lineLogger struct{ log *slog.Logger }

func (l lineLogger) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	level := slog.LevelDebug
	for marker, of := range map[string]slog.Level{
		"[WARNING] ": slog.LevelWarn, "[ERROR] ": slog.LevelError, "[FATAL] ": slog.LevelError, "[INFO] ": slog.LevelDebug,
	} {
		if rest, ok := strings.CutPrefix(text, marker); ok {
			text, level = rest, of
		}
	}
	l.log.Log(context.Background(), level, text)
	return len(line), nil
}

// upstreamHandler logs upstream's info messages, and known false alarms, at debug level.
type upstreamHandler struct{ slog.Handler }

// staleEndpoints is a false alarm from an API server that starts while others run. It mistakes
// their endpoints of default/kubernetes, which Moot's leader maintains, for its own from before a
// crash.
const staleEndpoints = "Found stale data, removed previous endpoints on kubernetes service"

func upstreamLevel(level slog.Level) slog.Level {
	if level < slog.LevelWarn {
		return min(level, slog.LevelDebug)
	}
	return level
}

func (h upstreamHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.Handler.Enabled(ctx, upstreamLevel(level))
}

func (h upstreamHandler) Handle(ctx context.Context, record slog.Record) error {
	record.Level = upstreamLevel(record.Level)
	if strings.HasPrefix(record.Message, staleEndpoints) {
		record.Level = slog.LevelDebug
		if !h.Handler.Enabled(ctx, record.Level) {
			return nil
		}
	}
	return h.Handler.Handle(ctx, record)
}

func (h upstreamHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return upstreamHandler{h.Handler.WithAttrs(attrs)}
}

func (h upstreamHandler) WithGroup(name string) slog.Handler {
	return upstreamHandler{h.Handler.WithGroup(name)}
}
