package scheduler

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/health"
)

// Snapshot returns the total traffic, the number of ranks, and a row for each rank that has something to report:
// traffic, a reason to be out of service, no scores, or a doubt. With take, Snapshot includes the counts since the
// last such call, and resets them. Otherwise it reports only the requests in flight.
func (s *Scheduler) Snapshot(take bool) (total api.Counts, ranks int, rows []api.EngineReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	read := func(c *api.Counts) api.Counts {
		if !take {
			return api.Counts{InFlight: c.InFlight}
		}
		counts := *c
		*c = api.Counts{InFlight: counts.InFlight}
		return counts
	}
	now := s.now()
	for _, t := range s.targets {
		k := t.state
		detail := ""
		doubt := t.doubt()
		out, _ := k.health.Out(now)
		if k.health.State() >= health.Failing && !t.Draining {
			detail = fmt.Sprint(k.cause)
		} else if listed, why := t.listedReason(); listed != "" {
			out = listed
			detail = why
		}
		if out != "" || k.traffic.Requests+k.traffic.InFlight > 0 || t.Unindexed || doubt != "" && doubt != api.DoubtPoolUnused {
			rows = append(rows, api.EngineReport{
				Instance:   t.Worker,
				Rank:       t.Rank,
				Counts:     read(&k.traffic),
				Out:        out,
				OutDetail:  detail,
				Unindexed:  t.Unindexed,
				Doubt:      doubt,
				PullSource: t.Draining && t.suppliesPeers(now),
				Gradual:    t.inPeriod(time.Now()),
			})
		}
	}
	return read(&s.traffic), len(s.targets), rows
}
