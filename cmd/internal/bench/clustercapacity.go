package bench

import (
	"context"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
)

// blocksPerQuery is the mix of FigureBusiestMixed: what fleets write per query at block size 16.
const blocksPerQuery = 1800

// nodeCounters are cumulative counts of one node.
type nodeCounters struct {
	received                float64 // bytes of events and of replication
	owners, hedges, queries float64
	lanes                   []api.Lane
}

func countersOf(ctx context.Context, nodes []*benchNode) ([]nodeCounters, error) {
	out := make([]nodeCounters, len(nodes))
	for i, b := range nodes {
		c := &out[i]
		err := b.metrics(ctx, func(name, labels string, v float64) {
			switch {
			case name == "kvcluster_ingest_bytes_total", name == "kvcluster_link_bytes_total" && strings.Contains(labels, `direction="in"`):
				c.received += v
			case name == "kvcluster_query_owners_sum":
				c.owners = v
			case name == "kvcluster_read_hedges_total" && strings.Contains(labels, `outcome="sent"`):
				c.hedges = v
			case name == "kvcluster_query_owners_count":
				c.queries = v
			}
		})
		if err != nil {
			return nil, err
		}
		var st api.Status
		if err := b.http.Get(ctx, "/status", nil, &st); err != nil {
			return nil, err
		}
		c.lanes = st.Index.Lanes
	}
	return out, nil
}

// addCapacityFigures adds the figures of the busiest node.
func (r *clusterRun) addCapacityFigures(f map[string]float64) {
	millions := float64(r.written) / 1e6
	var owners, hedges, queries float64
	for i, end := range r.ended {
		start, write := r.began[i], r.each[i].process.Seconds()
		perQuery := r.queryEach[i].process.Seconds() / queryRounds / float64(r.queries)
		var frames, busy []float64
		for l, lane := range end.lanes {
			frames, busy = append(frames, float64(lane.Frames-start.lanes[l].Frames)), append(busy, float64(lane.Busy-start.lanes[l].Busy))
		}
		for key, v := range map[string]float64{
			FigureBusiestWrite: write / millions, FigureBusiestMixed: write/millions + perQuery*1e6/blocksPerQuery,
			FigureBusiestBytes: (end.received - start.received) / float64(r.written),
			FigureLaneFrames:   mostOverMean(frames), FigureLaneTime: mostOverMean(busy),
		} {
			f[key] = max(f[key], v)
		}
		owners, hedges, queries = owners+end.owners, hedges+end.hedges, queries+end.queries
	}
	f[FigureOwners], f[FigureHedges] = (owners-hedges)/max(queries, 1), hedges/max(queries, 1)
}

// addCapacities compares each repetition with the same repetition on one node, if that was measured.
func addCapacities(nodes []int, runs []map[string][]float64) {
	one := slices.Index(nodes, 1)
	if one < 0 {
		return
	}
	for _, run := range runs {
		for rep, single := range runs[one][FigureBusiestWrite] {
			run[FigureCapacityWrite] = append(run[FigureCapacityWrite], single/run[FigureBusiestWrite][rep])
			run[FigureCapacityMixed] = append(run[FigureCapacityMixed], runs[one][FigureBusiestMixed][rep]/run[FigureBusiestMixed][rep])
			run[FigureBytesShare] = append(run[FigureBytesShare], run[FigureBusiestBytes][rep]/runs[one][FigureBusiestBytes][rep])
		}
	}
}
