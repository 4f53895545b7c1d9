package clusterbench

import "slices"

// blocksPerQuery is the mix of FigureBusiestMixed: the blocks that a fleet writes per query at block
// size 16.
const blocksPerQuery = 1800

// addCapacityFigures adds the figures of the busiest node.
func (r *clusterRun) addCapacityFigures(f map[string]float64) {
	millions := float64(r.written) / 1e6
	var owners, hedges, queries float64
	for i, end := range r.ended {
		start, write := r.began[i], r.each[i].Seconds()
		perQuery := r.queryEach[i].Seconds() / queryRounds / float64(r.queries)
		var frames, busy []float64
		for l, lane := range end.Lanes {
			frames, busy = append(frames, float64(lane.Frames-start.Lanes[l].Frames)), append(busy, float64(lane.Busy-start.Lanes[l].Busy))
		}
		for key, v := range map[string]float64{
			FigureBusiestWrite: write / millions, FigureBusiestMixed: write/millions + perQuery*1e6/blocksPerQuery,
			FigureBusiestBytes: (end.Received - start.Received) / float64(r.written),
			FigureLaneFrames:   mostOverMean(frames), FigureLaneTime: mostOverMean(busy),
		} {
			f[key] = max(f[key], v)
		}
		owners, hedges, queries = owners+end.Owners, hedges+end.Hedges, queries+end.Queries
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
