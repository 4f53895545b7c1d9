package node

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestJoinIsCompleteOnlyAfterItsMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		began := time.Now()
		reportJoin(t.Context(), func() joinProgress {
			switch d := time.Since(began); {
			case d < 20*time.Second:
				return joinProgress{allStreams: 8}
			case d < 40*time.Second:
				return joinProgress{streams: 4, allStreams: 8, movingReplicas: 32}
			}
			return joinProgress{streams: 4, allStreams: 8, partitions: 32}
		}, slog.New(slog.NewTextHandler(&out, nil)))
		if got := out.String(); strings.Count(got, "moving_replicas=32") != 2 || !strings.HasSuffix(got, `"join complete" streams=4/8 partitions=32 took=40s then_quiet_for=10s`+"\n") {
			t.Error(got)
		}
	})
}

func TestJoinCompletesWhileWorkersRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p := joinProgress{streams: 4, allStreams: 8, partitions: 32}
		reportJoin(ctx, func() joinProgress {
			p.streams, p.allStreams = p.streams+1, p.allStreams+2
			return p
		}, slog.New(slog.NewTextHandler(&out, nil)))
		if got := out.String(); !strings.HasSuffix(got, `"join complete" streams=10/20 partitions=32 took=2s then_quiet_for=10s`+"\n") {
			t.Error(got)
		}
	})
}
