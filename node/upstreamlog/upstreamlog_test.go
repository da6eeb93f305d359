package upstreamlog

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
)

func TestUpstreamDoesNotAlarmWithoutReason(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(upstreamHandler{slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelWarn})})
	log.Info("quiet")
	log.Error("Found stale data, removed previous endpoints on kubernetes service, apiserver didn't exit successfully previously")
	log.Error("Failed to ensure lease exists, will retry", "err", errors.New(`namespaces "kube-system" not found`))
	log.Error("Failed to ensure lease exists, will retry", "err", errors.New("a real one"))
	if got := out.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "a real one") {
		t.Errorf("logged %q", got)
	}
}
