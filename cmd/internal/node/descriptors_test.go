package node

import (
	"log/slog"
	"strings"
	"testing"
)

func TestDescriptorLimit(t *testing.T) {
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	if err := checkDescriptorLimit(65536, logger); err != nil || log.Len() > 0 {
		t.Errorf("an ample limit: error %v, log %q", err, log.String())
	}
	if err := checkDescriptorLimit(1024, logger); err != nil || !strings.Contains(log.String(), "limit=1024 streams=448") {
		t.Errorf("a low limit: error %v, log %q", err, log.String())
	}
	if err := checkDescriptorLimit(64, logger); err == nil || !strings.Contains(err.Error(), "ulimit -n") {
		t.Errorf("an unusable limit: error %v", err)
	}
}
