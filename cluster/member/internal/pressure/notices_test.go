package pressure

import (
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/transport/link"
)

func TestBacklogLapsesOnlyIfARenewalCouldHaveArrived(t *testing.T) {
	timely := []link.Transit{{Peer: "a", SinceLate: math.MaxInt64}}
	silent := []link.Transit{{Peer: "a", SinceLate: math.MaxInt64, Silent: true}}
	late := []link.Transit{{Peer: "a", SinceLate: noticeEvery}}
	for name, c := range map[string]struct {
		phases [][]link.Transit // each lasts longer than noticeTTL
		marks  bool
	}{
		"timely":                 {[][]link.Transit{timely}, false},
		"silent":                 {[][]link.Transit{silent, silent}, true},
		"late":                   {[][]link.Transit{late, silent, late}, true},
		"timely again":           {[][]link.Transit{late, timely}, false},
		"silent after the lapse": {[][]link.Transit{timely, silent}, false},
		"its streams have moved": {[][]link.Transit{silent, nil}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var n notices
			n.add("a", notice{Number: 1, Backlogs: []local.Backlog{{Node: "a"}}, received: time.Now()})
			for _, transits := range c.phases {
				for range noticeTTL/noticeEvery + 1 {
					time.Sleep(noticeEvery)
					n.prolong(transits, time.Now())
				}
			}
			marks := func() bool { return len(slices.Collect(n.valid)) > 0 }
			if marks() != c.marks {
				t.Errorf("%s: the notice marks responses: %t", name, marks())
			}
			n.add("b", notice{Number: 1, received: time.Now()})
			if marks() != c.marks {
				t.Errorf("%s: another node's notice changed that", name)
			}
			n.add("a", notice{Number: 2, received: time.Now()})
			if marks() {
				t.Errorf("%s: the backlog cannot be withdrawn", name)
			}
		})
	}
}

func TestCauseEndsWithItsNotice(t *testing.T) {
	for name, c := range map[string]struct {
		transits []link.Transit
		want     string
	}{
		"timely":  {[]link.Transit{{Peer: "a", SinceLate: math.MaxInt64}}, ""},
		"removed": {nil, ""},
		"late":    {[]link.Transit{{Peer: "a"}}, "cpu"},
	} {
		var n notices
		now := time.Now()
		n.add("a", notice{Number: 1, Backlogs: []local.Backlog{{Node: "a", Cause: "cpu"}}, received: now})
		if n.forget(c.transits, now.Add(noticeTTL)); n.cause("a") != "cpu" {
			t.Errorf("%s: a valid notice is forgotten", name)
		}
		if n.forget(c.transits, now.Add(2*noticeTTL)); n.cause("a") != c.want {
			t.Errorf("%s: the cause is %q, want %q", name, n.cause("a"), c.want)
		}
	}
}

func TestCaughtUpIsWhenABacklogLastEnded(t *testing.T) {
	m := Monitor{State: new(State)}
	start := time.Now()
	one := []local.Backlog{{Node: "a", Streams: 1, Group: 1}}
	other := []local.Backlog{{Node: "a", Streams: 1, Group: 2}}
	var want time.Time
	for i, c := range []struct {
		backlogs []local.Backlog
		ends     bool
	}{{nil, false}, {one, false}, {one, false}, {other, true}, {nil, true}, {nil, false}} {
		received := start.Add(time.Duration(i) * noticeEvery)
		m.notices.add("a", notice{Number: uint64(i + 1), Backlogs: c.backlogs, received: received})
		if c.ends {
			want = received
		}
		if got := m.CaughtUp(); !got.Equal(want) {
			t.Errorf("after notice %d: %v, want %v", i, got, want)
		}
	}
}
