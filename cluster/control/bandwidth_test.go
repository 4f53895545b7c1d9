package control

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

const mbit = 1e6 / 8

// pipe is a link whose requests take the time that its rate and delay dictate.
type pipe struct {
	Calls
	rate  float64
	delay time.Duration
	err   error

	sent    int
	longest time.Duration // for which one request occupied it
}

func (p *pipe) Call(ctx context.Context, _, _ string, req []byte) ([]byte, error) {
	busy := time.Duration(float64(len(req)) / p.rate * float64(time.Second))
	p.sent += len(req)
	p.longest = max(p.longest, busy)
	select {
	case <-time.After(busy + p.delay):
		return nil, p.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestBandwidthTest(t *testing.T) {
	for what, c := range map[string]struct {
		share float64
		link  pipe
		want  bool
	}{
		"a healthy link":               {31 * mbit, pipe{rate: 97 * mbit}, true},
		"a fifth of it":                {31 * mbit, pipe{rate: 19 * mbit}, false},
		"a hundredth of it":            {31 * mbit, pipe{rate: mbit}, false},
		"just the share, and far away": {31 * mbit, pipe{rate: 31 * mbit, delay: 150 * time.Millisecond}, true},
		"a large share":                {4000 * mbit, pipe{rate: 10_000 * mbit, delay: 150 * time.Millisecond}, true},
		"a large share on a slow link": {500 * mbit, pipe{rate: 100 * mbit}, false},
		"an idle fleet":                {0, pipe{rate: mbit}, true},
		"a share below the first size": {100, pipe{rate: mbit}, true},
		"no connection":                {31 * mbit, pipe{rate: 97 * mbit, err: link.ErrDown}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			test := bandwidthTest{rate: c.share, span: time.Second}
			if passed := test.run(t.Context(), &c.link); passed != c.want {
				t.Errorf("%s: passed is %t", what, passed)
			}
			if c.link.sent > 2*maxPadding || c.link.longest > time.Second {
				t.Errorf("%s: %d bytes were sent, and a request blocked the link for %v", what, c.link.sent, c.link.longest)
			}
		})
	}
}

func TestTestedShareFollowsTheWeightsOfLiveMembers(t *testing.T) {
	v := &state.View{Members: []state.Member{{Name: "a", Weight: 2}, {Name: "b"}, {Name: "c"}, {Name: "d"}}}
	rights := map[string]roster.Rights{
		"a": {States: roster.Normal},
		"b": {States: roster.Quarantined},
		"c": {States: roster.Normal},
		"d": {States: roster.Normal | roster.Dead},
	}
	if part := partOf(v.Members[1], v, rights); part != 0.25 {
		t.Errorf("the part is %v", part)
	}
}
