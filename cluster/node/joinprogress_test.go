package node

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
)

func TestJoinIsCompleteOnlyAfterItsMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		began := time.Now()
		reportJoin(t.Context(), func(context.Context) joinProgress {
			switch d := time.Since(began); {
			case d < 20*time.Second:
				return joinProgress{allStreams: 8, deficit: plan.Deficit{Cause: "not_ready", Passing: true}}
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
		reportJoin(ctx, func(context.Context) joinProgress {
			p.streams, p.allStreams = p.streams+1, p.allStreams+2
			return p
		}, slog.New(slog.NewTextHandler(&out, nil)))
		if got := out.String(); !strings.HasSuffix(got, `"join complete" streams=10/20 partitions=32 took=2s then_quiet_for=10s`+"\n") {
			t.Error(got)
		}
	})
}

func TestJoinWithoutItsShareSaysWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		began := time.Now()
		reportJoin(t.Context(), func(context.Context) joinProgress {
			deficit := plan.Deficit{Cause: "engines_unreachable", Reason: "firewall", Streams: 40}
			if time.Since(began) < time.Minute {
				deficit = plan.Deficit{Cause: "not_ready", Reason: "starting", Streams: 40, Passing: true}
			}
			return joinProgress{allStreams: 160, partitions: 32, deficit: deficit}
		}, slog.New(slog.NewTextHandler(&out, nil)))
		const want = `level=WARN msg="join complete, but this node has less than its share" streams=0/160 partitions=32 reason=firewall share=40`
		if got := out.String(); !strings.Contains(got, "reason=starting") || !strings.HasSuffix(got, want+"\n") {
			t.Error(got)
		}
	})
}
