package control

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// joinZone adds a node to a zone. The first node bootstraps the cluster.
func (s *schedule) joinZone(zone string) {
	name := fmt.Sprint(zone, ".", s.next)
	s.note("add %s", name)
	if s.next == 0 {
		s.bootstrap(name)
	} else {
		s.join(name)
	}
	s.next++
}

func (w *world) inZone(zone string) []*node {
	return slices.DeleteFunc(w.running(), func(n *node) bool { return n.p().zone != zone })
}

// outage kills a zone for some time. The others must have a leader by then.
func (s *schedule) outage(zone string, d time.Duration) {
	s.note("zone %s is out for %v", zone, d)
	nodes := s.inZone(zone)
	for _, n := range nodes {
		s.kill(n.name)
	}
	time.Sleep(d)
	s.await("a leader without zone "+zone, 10*time.Second, func() bool { return s.leader() != nil })
	for _, n := range nodes {
		n.start()
	}
}

// unspread names a zone that the quorum or a partition depends on, or returns "".
func (w *world) unspread() string {
	l := w.leader()
	if l == nil {
		return "no leader"
	}
	voters := 0
	byZone := map[string]int{}
	for _, m := range l.p().ctl.Members() {
		if m.Role == RoleLeader || m.Role == RoleVoter {
			voters++
			byZone[state.CanonicalMachine(m.Zone)]++
		}
	}
	for _, zone := range []string{"a", "b", "c"} {
		if 2*byZone[zone] >= voters {
			return fmt.Sprint("voters by zone: ", byZone)
		}
		v := l.p().log.View()
		for p := range v.Owners {
			if v.ReadyReplicas(uint32(p), func(name string) bool { return state.CanonicalMachine(w.node(name).p().zone) != zone }) == 0 {
				return fmt.Sprintf("partition %d has the owners %v", p, v.Owners[p])
			}
		}
	}
	return ""
}

func (s *schedule) awaitSpread() {
	s.t.Helper()
	s.settle()
	if why := s.unspread(); why != "" {
		s.t.Fatalf("%s, after %q", why, s.events)
	}
}

// inZones starts one node for each letter, in that order, and checks the spread before and after fn.
func inZones(t *testing.T, rng *rand.Rand, zones []byte, fn func(*schedule)) {
	synctest.Test(t, func(t *testing.T) {
		s := &schedule{world: newWorld(t), rng: rng}
		defer s.close()
		for _, zone := range zones {
			s.joinZone(string(zone))
			time.Sleep(time.Second)
		}
		s.awaitSpread()
		fn(s)
		s.awaitSpread()
	})
}

func TestAnyZoneMayFail(t *testing.T) {
	for _, zones := range []string{"aaabbbccc", "abcabcabc", "aaabc"} {
		t.Run(zones, func(t *testing.T) {
			inZones(t, nil, []byte(zones), func(s *schedule) { s.outage("a", testGrace+5*time.Second) })
		})
	}
}

// A zone with three spellings must not get the quorum or all replicas of a partition.
func TestSpellingsOfAZoneAreOneZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &schedule{world: newWorld(t)}
		defer s.close()
		for _, zone := range []string{"a", "A", "a ", "b", "c"} {
			s.joinZone(zone)
			time.Sleep(time.Second)
		}
		s.awaitSpread()
	})
}

func TestRandomZoneSchedulesEndSpread(t *testing.T) {
	for seed := range uint64(testtier.Long.Size(2, 8)) {
		rng := rand.New(rand.NewPCG(seed, 2))
		zones := []byte("abcaab")[:3+rng.IntN(4)]
		rng.Shuffle(len(zones), func(i, j int) { zones[i], zones[j] = zones[j], zones[i] })
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inZones(t, rng, zones, func(s *schedule) {
				for range 6 {
					s.zoneStep(string("abc"[rng.IntN(3)]))
				}
			})
		})
	}
}

func (s *schedule) zoneStep(zone string) {
	switch kind := s.rng.IntN(3); {
	case kind == 0:
		s.awaitSpread()
		s.outage(zone, time.Duration(s.rng.Int64N(int64(2*testGrace))))
	case kind == 1 && len(s.inZone(zone)) > 1:
		s.settle()
		n := s.one(s.inZone(zone))
		s.note("leave %s", n.name)
		ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		if err := n.p().ctl.BeginLeave(ctx, n.name); err != nil {
			s.t.Fatal(err)
		}
		s.await(n.name+" leaves", time.Minute, func() bool { return n.p().err != nil })
		s.kill(n.name)
	default:
		s.joinZone(zone)
	}
}
