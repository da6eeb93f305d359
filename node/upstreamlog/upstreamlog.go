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

// isFalseAlarm reports whether upstream logs this error in normal operation, and recovers by itself.
func isFalseAlarm(record slog.Record) bool {
	cause := ""
	record.Attrs(func(a slog.Attr) bool {
		if a.Key == "err" {
			cause = a.Value.String()
		}
		return cause == ""
	})
	for _, alarm := range []struct{ message, cause string }{
		// An API server that starts while others run mistakes their endpoints of default/kubernetes,
		// which Moot's leader maintains, for its own from before a crash.
		{"Found stale data, removed previous endpoints on kubernetes service", ""},
		// No list of allowed metric labels is configured.
		{"The manifest file is empty, ignoring.", ""},
		// At the first start, the API server writes to this namespace while it creates it.
		{"", `namespaces "kube-system" not found`},
		// The kubelet retries these while it registers its Node, and reports it if it gives up.
		{"Failed to initialize CSINode: error updating", ""},
		{"Error updating node status, will retry", "not found"},
		// The leader has renewed this node's Lease meanwhile.
		{"Failed to update lease", "the object has been modified"},
		// A controller's cache does not have the controller's own last write yet.
		{"Unhandled Error", "is not as new as written version"},
		// After a boot, the kubelet looks for the cgroups of pods before it creates them.
		{"failed to read memory cgroup", "no such file or directory"},
	} {
		if strings.HasPrefix(record.Message, alarm.message) && strings.Contains(cause, alarm.cause) {
			return true
		}
	}
	return false
}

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
	if record.Level >= slog.LevelWarn && isFalseAlarm(record) {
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
