package pressure

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

type noSessions struct{}

func (noSessions) OnSession(link.Session)               {}
func (noSessions) OnFrame(link.Session, uint64, []byte) {}
func (noSessions) OnSilence(link.Session)               {}
func (noSessions) OnResume(link.Session)                {}
func (noSessions) OnPeer(link.Session, bool)            {}
func (noSessions) OnAck(link.Session, uint64)           {}
func (noSessions) OnLapse(link.Session, bool)           {}

type fixedGossip []gossip.Peer

func (g fixedGossip) Peers() []gossip.Peer { return g }

// startPair links the ingest node "old" with the starting node "new", which receives no broadcast. stopOld ends
// the link.
func startPair(t *testing.T, aliveInGossip bool) (old, starting *Monitor, stopOld func()) {
	network := transporttest.NewNetwork(transporttest.NetworkConfig{})
	view := &state.View{Members: []state.Member{{Name: "new"}, {Name: "old"}}}
	start := func(name, other string) (*Monitor, func()) {
		cfg := link.Config{Name: name, Cluster: "c", Boot: 1, Bind: "mem://" + name, Logger: slog.New(slog.DiscardHandler)}
		hub, err := link.New(cfg, network, noSessions{})
		if err != nil {
			t.Fatal(err)
		}
		if err := hub.SetPeers(map[string]string{other: "mem://" + other}); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		go func() { _ = hub.Run(ctx) }()
		directory := peers.New(peers.Deps{
			Self:   name,
			Gossip: fixedGossip{{Meta: gossip.Meta{Name: other}, Alive: aliveInGossip}},
			Hub:    hub,
			View:   func() *state.View { return view },
		})
		m := NewMonitor(NewState(name, &admission.Node{}), Deps{Peers: directory, Hub: hub})
		m.latestRoles.Store(&roles{view: view, ingests: map[string]bool{"old": true}})
		return m, stop
	}
	old, stopOld = start("old", "new")
	starting, _ = start("new", "old")
	t.Cleanup(func() { time.Sleep(noticeTTL) }) // for the timers of Notify
	time.Sleep(time.Second)
	return old, starting, stopOld
}

// announceEach gives a monitor one notice for each sample.
func announceEach(t *testing.T, m *Monitor, samples ...notice) {
	var announced announcements
	for _, x := range samples {
		if err := m.announce(&announced, x, time.Now()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(noticeEvery)
	}
}

var behind = notice{Backlogs: []local.Backlog{{Node: "old", Streams: 1}}}

// An overloaded node misses its probes, and only the members that have its notice vouch for it.
func TestStartLearnsFromEveryPeerThatSends(t *testing.T) {
	for _, aliveInGossip := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			old, starting, _ := startPair(t, aliveInGossip)
			old.ServeLatestNotice()
			announceEach(t, old, behind)
			if starting.LearnBacklogs(t.Context()); len(starting.notices.of("old").Backlogs) != 1 {
				t.Errorf("alive in gossip %t: the backlog is unknown", aliveInGossip)
			}
		})
	}
}

// No notice withdraws these states, because they mark nothing. They expire at the receivers.
func TestStartLearnsNoStateThatHasEnded(t *testing.T) {
	for _, ended := range []notice{{Overloaded: true}, {Adopting: true}} {
		synctest.Test(t, func(t *testing.T) {
			old, starting, _ := startPair(t, true)
			old.ServeLatestNotice()
			announceEach(t, old, ended, notice{})
			starting.LearnBacklogs(t.Context())
			if got := starting.notices.of("old"); !got.empty() {
				t.Errorf("learned %+v", got)
			}
		})
	}
}

func TestStartWaitsForABoundedTime(t *testing.T) {
	for name, c := range map[string]struct {
		aliveInGossip, stopped, canBeAsked bool
		want                               time.Duration
	}{
		"healthy":  {aliveInGossip: true, canBeAsked: true},
		"starting": {aliveInGossip: true, want: noticeTTL},
		"frozen":   {aliveInGossip: true, stopped: true, want: noticeTTL},
		"dead":     {stopped: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			old, starting, stopOld := startPair(t, c.aliveInGossip)
			if c.canBeAsked {
				old.ServeLatestNotice()
			}
			if c.stopped {
				stopOld()
				time.Sleep(2 * time.Second)
			}
			began := time.Now()
			starting.LearnBacklogs(t.Context())
			if got := time.Since(began).Round(noticeEvery); got != c.want {
				t.Errorf("beside a member that is %s, the start waits for %v, want %v", name, got, c.want)
			}
		})
	}
}
