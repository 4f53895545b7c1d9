package roster

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// The three members carry the load together, but no two of them do.
func TestFullMemberTakesNoPlaceInQuarantine(t *testing.T) {
	c := newCluster(t, 3)
	c.nodes[0].speed = crawling
	c.run(15, 1)
	c.require(c.view.Members[0].Quarantine.Isolated(), "the slow member is not quarantined")
	c.nodes[0].speed = 110
	c.nodes[1].speed = 110
	c.nodes[2].speed = 160
	c.lastEvent = c.second
	for range 120 {
		c.run(1, 1)
		c.require(c.view.Members[1].Quarantine.IsZero() && c.view.Members[2].Quarantine.IsZero(), "a full member is quarantined")
	}
	for _, x := range c.nodes {
		c.require(x.keptUpAt == c.second, "a member is still behind")
	}
}

// A member repays its backlog at full speed, so it reads about as much as its peers.
func TestAbandonedQuarantineIsNotPassedOn(t *testing.T) {
	for _, newLeader := range []bool{false, true} {
		c := newCluster(t, 3)
		c.nodes[0].speed = crawling
		c.run(15, 1)
		c.nodes[0].speed = healthy
		c.nodes[1].speed = 130
		c.nodes[1].debt = 6000
		c.excess = true
		for !c.view.Members[0].Quarantine.IsZero() {
			c.require(c.second < 60, "the quarantine is not abandoned")
			c.lastEvent = c.second
			c.run(1, 1)
		}
		if newLeader {
			c.elect()
		}
		for c.nodes[1].debt > 0 {
			c.run(1, 1)
			c.require(c.second < 300 && c.view.Members[1].Quarantine.IsZero(), "the member may not repay its backlog")
		}
	}
}

func TestResignedLeaderWaitsUntilItHasRecovered(t *testing.T) {
	c := newCluster(t, 3)
	c.leader.cfg.Self = "a"
	reluctantAfter := func(seconds int, own Report) bool {
		c.second += seconds
		c.follow(c.leader)
		return c.leader.ShouldNotLead(own)
	}
	behind := Report{Cause: "network"}
	c.require(!reluctantAfter(1, Report{}) && !reluctantAfter(1, behind), "it resigns early")
	c.require(reluctantAfter(1, behind), "it does not resign")
	c.require(!reluctantAfter(1, Report{}), "it resigns after it has caught up")
	c.require(reluctantAfter(2, behind), "it does not resign again")
	c.leader.SetLeading(false)
	c.require(!reluctantAfter(19, Report{}), "it would not replace a dead leader")
	c.require(c.leader.Resigned(), "it takes the leadership back at once")
	c.require(!reluctantAfter(1, Report{}) && !c.leader.Resigned(), "it never takes the leadership back")
}

func TestUnreportedMemberDelaysResyncsBriefly(t *testing.T) {
	for _, period := range []time.Duration{5 * time.Second, time.Hour} {
		c := newCluster(t, 3)
		c.follower.cfg.Period = period
		c.elect()
		c.require(c.leader.Rights()["b"].Delays, "resyncs do not wait for a report")
		c.second += 20
		c.follow(c.leader)
		c.require(!c.leader.Rights()["b"].Delays, "resyncs still wait")
	}
}

func TestBurstOfAnOmittedSourceCounts(t *testing.T) {
	c := newCluster(t, 3)
	a := c.leader.find("a")
	a.workload.read = 0
	for _, bytes := range []map[uint64]uint64{{}, {1: c.nodes[0].bytes + 70}} {
		c.leader.Observe(Round{Began: c.now(), Brief: true, Reports: []Report{{Name: "a", Boot: 1, Bytes: bytes}}})
	}
	c.require(a.speed() == 70, "the burst is not counted")
}

// A member with very little CPU stops for so long that its links fall silent.
func TestSilenceDoesNotPostponeAQuarantine(t *testing.T) {
	for cause, want := range map[string]bool{"cpu": true, "": false} {
		c := newCluster(t, 3)
		for round := range 2 * Rounds {
			a := Report{Name: "a", Boot: 1, Outcome: Silent}
			if round < 2 {
				a = Report{Name: "a", Boot: 1, Cause: cause, Bytes: map[uint64]uint64{1: 0}}
			}
			c.second++
			c.follow(c.leader)
			reports := []Report{{Name: "b", Boot: 1}, {Name: "c", Boot: 1}, a}
			if round%4 == 3 { // gossip takes it for dead, so it is not polled
				reports = reports[:2]
			}
			c.leader.Observe(Round{Began: c.now(), Reports: reports})
		}
		if slow := c.leader.Rights()["a"].States.Any(Slow); slow != want {
			t.Errorf("silent after the cause %q: slow is %t", cause, slow)
		}
	}
}

func TestReducedShareOutlastsTheLeader(t *testing.T) {
	c := newCluster(t, 2)
	c.nodes[1].speed = 90
	c.run(30, 1)
	c.elect()
	c.run(10, 1)
	if r := c.leader.Rights()["b"]; r.States != Reduced || r.Share != 0.75 {
		t.Errorf("%+v after %q", r, c.trace)
	}
	c.checkReturn()
}

// rescue has a member "a" that is full alone, until "b" joins it.
type rescue struct{ *cluster }

// report runs a round for each number of streams that wait at "a".
func (c rescue) report(waiting ...int) {
	for _, n := range waiting {
		c.second++
		c.follow(c.leader)
		reports := []Report{{Name: "a", Boot: 1, Cause: "cpu", Waiting: n}, {Name: "b", Boot: 1}}
		c.leader.Observe(Round{Began: c.now(), Reports: reports[:len(c.nodes)]})
		c.decide()
	}
}

func (c rescue) join() {
	c.view = new(*c.view)
	c.view.Members = append(c.view.Members, state.Member{Name: "b", Boot: 1, Phase: state.Active})
	c.nodes = append(c.nodes, modelNode{speed: healthy})
}

func (c rescue) reduced() bool { return c.view.Members[0].Reduced > 0 }

func TestJoinGivesAFullMemberTime(t *testing.T) {
	c := rescue{newCluster(t, 1)}
	c.report(slices.Repeat([]int{20}, 30)...)
	c.join()
	c.report(slices.Repeat([]int{20}, 10)...)
	c.require(!c.reduced(), "the share is reduced before the new member could help")
	c.report(20, 20)
	c.require(c.reduced(), "the share is not reduced although the backlog stays")
}

func TestBacklogThatShrinksAfterAJoinCostsNoShare(t *testing.T) {
	c := rescue{newCluster(t, 1)}
	c.report(40, 1, 20, 30, 30) // a lull before the join is no measure for the time after it
	c.join()
	for waiting := 30; waiting > 0; waiting-- {
		c.report(waiting)
	}
	c.require(!c.reduced(), "the share is reduced while the backlog shrinks")
}

// A rescued member sends every replica right after its backlog ends, so it seems to have been behind all along.
func TestResyncsDoNotQuarantineAFullMember(t *testing.T) {
	c := newCluster(t, 4)
	quarantinedAfter := func(seconds int) bool {
		for range seconds {
			c.second++
			c.follow(c.leader)
			var reports []Report
			for i, m := range c.view.Members {
				c.nodes[i].bytes += 100
				reports = append(reports, Report{Name: m.Name, Boot: 1, Bytes: map[uint64]uint64{1: c.nodes[i].bytes}})
			}
			reports[0].Cause = "cpu"
			c.nodes[0].behindAt = c.second
			c.leader.Observe(Round{Began: c.now(), Reports: reports})
			c.decide()
		}
		return !c.view.Members[0].Quarantine.IsZero()
	}
	c.view.Jobs = []state.Job{{Boots: map[string]uint64{"b": 1}}}
	c.require(!quarantinedAfter(30), "the member is quarantined during the resyncs")
	c.view.Jobs = nil
	c.require(!quarantinedAfter(9), "the member gets no time after the resyncs")
	c.require(quarantinedAfter(1), "the member keeps its work although it stays behind")
}

// A member that only pauses streams, or cannot respond, names no cause.
func TestCauseEndsWithTheTimeBehind(t *testing.T) {
	for secondsKeptUp, want := range map[int]bool{1: true, 30: false} {
		c := newCluster(t, 3)
		observe := func(report Report) {
			c.second++
			c.follow(c.leader)
			report.Name, report.Boot = "a", 1
			c.leader.Observe(Round{Began: c.now(), Reports: []Report{report}})
		}
		observe(Report{Cause: "disk"})
		for range secondsKeptUp {
			observe(Report{})
		}
		observe(Report{Paused: true})
		if got := c.leader.find("a").waitsForDisk(); got != want {
			t.Errorf("behind again after %d s: waits for its disk is %t", secondsKeptUp, got)
		}
	}
}
