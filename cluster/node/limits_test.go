package node

import (
	"log/slog"
	"strings"
	"testing"
)

func TestDescriptorLimit(t *testing.T) {
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	if err := divideDescriptors(65536, &Config{}, logger); err != nil || log.Len() > 0 {
		t.Errorf("an ample limit: error %v, log %q", err, log.String())
	}
	if err := divideDescriptors(1024, &Config{}, logger); err != nil || !strings.Contains(log.String(), "limit=1024 streams=672") {
		t.Errorf("a low limit: error %v, log %q", err, log.String())
	}
	if err := divideDescriptors(64, &Config{}, logger); err == nil || !strings.Contains(err.Error(), "ulimit -n") {
		t.Errorf("an unusable limit: error %v", err)
	}
}
