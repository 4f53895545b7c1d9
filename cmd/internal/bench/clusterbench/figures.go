package clusterbench

import (
	"context"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
)

// traffic counts what nodes sent to each other. link is payload bytes, and wire is all bytes except
// those of RPCs.
type traffic struct{ frames, blocks, known, bytes, link, wire float64 }

func (t traffic) since(b traffic) traffic {
	return traffic{t.frames - b.frames, t.blocks - b.blocks, t.known - b.known, t.bytes - b.bytes, t.link - b.link, t.wire - b.wire}
}

// trafficOf sums the traffic counters of all nodes.
func trafficOf(ctx context.Context, nodes []*harness.Node) (t traffic, err error) {
	for _, b := range nodes {
		err := b.Metrics(ctx, func(name, labels string, v float64) {
			switch name {
			case "kvcluster_forwarded_frames_total":
				t.frames += v
			case "kvcluster_forwarded_blocks_total":
				t.blocks += v
			case "kvcluster_forwarded_known_blocks_total":
				t.known += v
			case "kvcluster_forwarded_bytes_total":
				t.bytes += v
			case "kvcluster_link_bytes_total":
				if strings.Contains(labels, `direction="out"`) {
					t.link += v
				}
			case "kvcluster_link_wire_bytes_total":
				if strings.Contains(labels, `what="sessions"`) {
					t.wire += v
				}
			}
		})
		if err != nil {
			return t, err
		}
	}
	return t, nil
}

// figures returns the run's figures by name.
func (r *clusterRun) figures() map[string]float64 {
	perMillion := func(cpu float64) float64 { return cpu / float64(r.written) * 1e6 }
	over := func(a, b float64) float64 {
		if b == 0 {
			return 0
		}
		return a / b
	}
	idle := r.idle.Seconds() / idleWindow.Seconds()
	cpu := make([]float64, len(r.each))
	for i := range r.each {
		cpu[i] = r.each[i].Seconds()
	}
	f := map[string]float64{
		// Query CPU is divided by all blocks, including those of the warm-up.
		FigureTotal:     perMillion(r.write.Seconds()) + r.query.Seconds()/float64(r.stored+r.removed)*1e6,
		FigureWrite:     perMillion(r.write.Seconds()),
		FigureWriteNet:  perMillion(max(0, r.write.Seconds()-idle*r.wall.Seconds())),
		FigureQuery:     over(r.query.Seconds()*1e6, float64(r.queries)),
		FigureIdle:      idle * 1e3,
		FigureFrame:     over(r.wire.bytes, r.wire.blocks),
		FigureLink:      over(r.wire.link, r.wire.blocks),
		FigureWire:      over(r.wire.wire, r.wire.blocks),
		FigureKnown:     over(100*r.wire.known, r.wire.blocks),
		FigureForwarded: over(r.wire.blocks, float64(r.writtenStored)),
		FigureFrames:    r.wire.frames,
		FigureCPUMost:   mostOverMean(cpu),
		FigureHeldMost:  mostOverMean(r.heldBy),
		FigureSeconds:   r.wall.Seconds(),
		FigureAgain:     float64(r.retries),
		FigureStale:     float64(r.stale),
		FigureGaps:      r.gaps,
	}
	r.addCapacityFigures(f)
	return f
}

// mostOverMean is 1 when all values are equal.
func mostOverMean(v []float64) float64 {
	most, sum := 0.0, 0.0
	for _, x := range v {
		most = max(most, x)
		sum += x
	}
	if sum == 0 {
		return 0
	}
	return most * float64(len(v)) / sum
}
