package fleetbench

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
)

// footprint is the sum over nodes. Memory is in bytes.
type footprint struct{ rss, files, live float64 }

func footprintOf(nodes []*harness.Node) (sum footprint, err error) {
	for _, n := range nodes {
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID()))
		if err != nil {
			return sum, err
		}
		sum.files += float64(len(files))
		sum.rss += n.Memory("VmRSS")
	}
	return sum, nil
}

// liveBytes matches the heap's and the stacks' bytes in the text of a heap profile.
var liveBytes = regexp.MustCompile(`(?m)^# (?:HeapAlloc|Stack) = (\d+)`)

// collectedFootprint adds the Go memory that a garbage collection leaves. Unlike RSS, that does not depend on timing.
func (r *fleetRun) collectedFootprint(ctx context.Context) (footprint, error) {
	nodes := r.cluster.nodes()
	sum, err := footprintOf(nodes)
	if err != nil {
		return sum, err
	}
	for _, n := range nodes {
		text, err := fetchProfile(ctx, n.Pprof, "heap?gc=1&debug=1")
		if err != nil {
			return sum, err
		}
		for _, match := range liveBytes.FindAllSubmatch(text, -1) {
			size, _ := strconv.ParseFloat(string(match[1]), 64) // digits
			sum.live += size
		}
	}
	return sum, nil
}

// memory measures what workers that have published nothing add to an empty cluster.
func (r *fleetRun) memory(ctx context.Context) error {
	all, err := r.engines.open(ctx, r.workers, 0, 0)
	if err != nil {
		return err
	}
	empty, err := r.collectedFootprint(ctx)
	if err != nil {
		return err
	}
	r.engines.expect(all, changing)
	r.startQueries(ctx)
	r.loading = true
	defer func() { r.loading = false }()
	err = r.settle(ctx, func(ctx context.Context) error {
		defer r.engines.expect(all, registered)
		return each(ctx, all, r.registerOne)
	})
	if err != nil {
		return err
	}
	full, err := r.collectedFootprint(ctx)
	if err != nil {
		return err
	}
	n := float64(fleetNodes * r.workers)
	r.set(rssPerWorker, (full.rss-empty.rss)/1024/n)
	r.set(livePerWorker, (full.live-empty.live)/1024/n)
	r.set(filesPerWorker, (full.files-empty.files)/n)
	return r.keepHeaps(ctx)
}
