package control

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// The requests of a bandwidth test double in size, so that a slow link is not blocked for long.
	minPadding = 16 << 10
	maxPadding = 8 << 20 // half of what a link carries in one message
	// paddingSlack is each request's allowance for round trips, which may take 50 ms each.
	paddingSlack = 200 * time.Millisecond
)

// bandwidthTest shows whether a member's network can carry its share of the events.
type bandwidthTest struct {
	member state.Member
	rate   float64       // of that share, in bytes per second
	span   time.Duration // the largest request has the events of this time
	passed chan bool     // delivers the result; nil if no test is running
}

// testBandwidth gives a finished test to the roster, and starts the next when one is due.
func (c *Control) testBandwidth(ctx context.Context, v *state.View, rights map[string]roster.Rights) {
	running := &c.leader.bandwidthTest
	select {
	case passed := <-running.passed:
		running.passed = nil
		if c.roster.NoteBandwidth(running.member, passed) && !passed {
			c.log.Warn("a quarantined member's network is still too slow for its share of the events",
				"member", running.member.Name, "share_mbit_per_second", math.Ceil(running.rate*8/1e6))
		}
	default:
	}
	member, due := c.roster.DueForBandwidthTest()
	if !due || running.passed != nil {
		return
	}
	test := bandwidthTest{
		member: member,
		rate:   c.leader.pacing.rates.total() * partOf(member, v, rights),
		span:   c.cfg.StuckAfter / roster.Rounds,
		passed: make(chan bool, 1),
	}
	*running = test
	c.statusRPCs.Go(func() {
		test.passed <- test.run(ctx, c.deps.Calls)
		c.wakeRun()
	})
}

// partOf returns a member's part of the weight of all live members.
func partOf(member state.Member, v *state.View, rights map[string]roster.Rights) float64 {
	own := cmp.Or(member.Weight, 1)
	total := own
	for _, other := range v.Members {
		if other.Name != member.Name && rights[other.Name].Alive() {
			total += cmp.Or(other.Weight, 1)
		}
	}
	return own / total
}

// run reports whether every request arrived in time.
func (t bandwidthTest) run(ctx context.Context, calls Calls) bool {
	padding := make([]byte, int(min(t.rate*t.span.Seconds(), maxPadding)))
	for size := 0; size < len(padding); {
		size = min(max(2*size, minPadding), len(padding))
		if !t.arrivesInTime(ctx, calls, padding[:size]) {
			return false
		}
	}
	return true
}

func (t bandwidthTest) arrivesInTime(ctx context.Context, calls Calls, padding []byte) bool {
	atRate := time.Duration(float64(len(padding)) / t.rate * float64(time.Second))
	ctx, cancel := context.WithTimeout(ctx, atRate+paddingSlack)
	defer cancel()
	_, err := calls.Call(ctx, t.member.Name, methodPadding, padding)
	return err == nil
}

func servePadding(context.Context, string, []byte) ([]byte, error) { return nil, nil }
