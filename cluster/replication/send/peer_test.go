package send

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestRemovedMemberIsNotVisited(t *testing.T) {
	p := newFixture(t, nil)
	want := func(when string, names ...string) {
		t.Helper()
		var got []string
		for _, pe := range p.fan.peers.all() {
			got = append(got, pe.name)
		}
		if !slices.Equal(got, names) {
			t.Errorf("%s: the peers are %v, want %v", when, got, names)
		}
	}
	first := sessionTo("c", 1)
	p.fan.OnPeer(first, true)
	p.do(state.Command{Remove: new("c")})
	want("its session lasts", "a", "b", "c")
	p.fan.OnPeer(first, false)
	want("it may still serve reads", "a", "b", "c")
	p.fan.OnLapse(first, true)
	want("its session has lapsed", "a", "b")
	if sessions := p.fan.Stats().Peers["c"].Sessions; sessions != 1 {
		t.Errorf("the totals have %d of its sessions, want 1", sessions)
	}

	p.do(state.Command{Introduce: &state.Member{Name: "c", ServerID: "c2", Boot: 4}})
	want("the name has returned", "a", "b", "c")
	p.do(state.Command{Remove: new("c")})
	want("removed without a session", "a", "b")
	p.fan.OnPeer(sessionTo("c", 2), true)
	want("a session precedes the view", "a", "b", "c")
}
