package quota

import "testing"

func TestOnlyRequestsCountAsTemporary(t *testing.T) {
	var m TemporaryMemory
	for _, step := range []struct {
		name              string
		add               int64
		live, cycle, want uint64
	}{
		{"idle", 0, 100, 1, 0},
		{"admitted, but not yet measured", 50, 100, 1, 0},
		{"measured", 0, 160, 2, 60},
		{"held for many cycles", 0, 160, 20, 60},
		{"other growth", 0, 300, 21, 100},
		{"released into a pool", -50, 260, 21, 60},
		{"still pooled", 0, 260, 23, 60},
		{"memory that outlasts the pools", 0, 260, 24, 0},
	} {
		m.Add(step.add)
		if got := m.InHeap(step.live, step.cycle); got != step.want {
			t.Errorf("%s: %d bytes are temporary, want %d", step.name, got, step.want)
		}
	}
}

func TestGateKeepsRoomForSmallRequests(t *testing.T) {
	Temporary.Follow(6400, 6000) // a share of 100
	var g Reservations
	if !g.Enter(150) || g.Enter(50) || !g.Enter(5) {
		t.Fatal("want one large request and the small one admitted")
	}
	g.Leave(150)
	g.Leave(5)
	if g.used.Load() != 0 || Temporary.used.Load() != 0 {
		t.Error("memory stays in use")
	}
}
