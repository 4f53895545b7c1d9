package control

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

func init() { testtier.SeedRapid() }

func TestWantedVoters(t *testing.T) {
	for members, want := range []int{1, 1, 1, 3, 3, 5, 5, 5, 5} {
		if got := wantedVoters(members); got != want {
			t.Errorf("%d members: %d voters, want %d", members, got, want)
		}
	}
}

// seatsOf builds one server per letter. Capital letters are voters. L is the leader, X a leaving leader,
// V and v are healthy, D and d dead, G and g dead beyond the grace period, W leaving, and R removed.
func seatsOf(spec string) (out []server) {
	for i, r := range spec {
		s := server{id: fmt.Sprint(i), name: fmt.Sprint("n", i), heard: true, fit: true, mayLead: true}
		switch r {
		case 'L':
			s.voter = true
			s.self = true
		case 'X': // a leaving leader
			s.voter = true
			s.self = true
			s.membership = memberLeaves
			s.fit = false
		case 'V':
			s.voter = true
		case 'D', 'd':
			s.voter = r == 'D'
			s.heard = false
		case 'G', 'g':
			s.voter = r == 'G'
			s.heard = false
			s.fit = false
		case 'W', 'R': // a leaving or removed voter
			s.voter = true
			s.membership = memberLeaves
			s.fit = false
			if r == 'R' {
				s.membership = memberRemoved
			}
		}
		out = append(out, s)
	}
	return out
}

func staying(servers []server) (n int) {
	for _, s := range servers {
		if s.membership == memberStays {
			n++
		}
	}
	return n
}

func TestNextVoter(t *testing.T) {
	for _, c := range []struct{ servers, promote, demote string }{
		{"L", "", ""},
		{"Lv", "", ""}, // two members: one votes
		{"Lvv", "n1", ""},
		{"LVv", "n2", ""},
		{"LVV", "", ""},
		{"LVVv", "", ""},
		{"LVVvv", "n3", ""},
		{"LVVvd", "", ""}, // four voters would be an even number
		{"LVVVVvvv", "", ""},
		{"LVD", "", ""},
		{"LVDv", "", ""},   // the dead voter may return
		{"LVGv", "n3", ""}, // promote the replacement first
		{"LVGV", "", "n2"}, // then demote the voter that is gone
		{"LVVVGv", "", "n4"},
		{"LVVVG", "", "n4"}, // four members need three voters
		{"LVVGG", "", "n4"},
		{"LVVgg", "", ""},
		{"LVGgg", "", ""}, // never fewer than three
		{"LVVVv", "n4", ""},
		{"LVG", "", ""}, // no replacement is available
		{"LV", "", "n1"},
		{"LVWv", "n3", ""},
		{"LVWV", "", "n2"},
		{"LVW", "", "n2"},
		{"LDW", "", "n1"}, // without n2 there would be no quorum
		{"LRW", "", "n1"}, // a leaving member may restart after a crash, but a removed one does not
		{"LW", "", "n1"},
		{"LVWd", "", "n2"}, // demoted even without a replacement
		{"Xv", "n1", ""},   // the leader needs a successor
		{"XV", "", ""},
		{"XVVV", "", ""}, // unchanged until leadership is transferred
		{"XVVVVv", "", ""},
	} {
		servers := seatsOf(c.servers)
		p, d := nextVoter(servers, staying(servers))
		name := func(s *server) string {
			if s == nil {
				return ""
			}
			return s.name
		}
		if name(p) != c.promote || name(d) != c.demote {
			t.Errorf("%s: promote %q, demote %q; want %q, %q", c.servers, name(p), name(d), c.promote, c.demote)
		}
	}
}

func TestVotersSpreadOverZones(t *testing.T) {
	servers := seatsOf("Lvvvvvvv")
	for i := range servers {
		servers[i].zone = string("aaaabbcc"[i])
	}
	count := map[string]int{}
	for {
		p, d := nextVoter(servers, len(servers))
		if d != nil {
			t.Fatalf("demotes %s", d.name)
		}
		if p == nil {
			break
		}
		p.voter = true
	}
	for _, s := range servers {
		if s.voter {
			count[s.zone]++
		}
	}
	if count["a"] != 2 || count["b"]+count["c"] != 3 || count["b"] == 0 || count["c"] == 0 {
		t.Errorf("voters by zone: %v", count)
	}
}

// From any state, the steps terminate, never exceed raftlog.MaxVoters, and never lose the quorum.
func TestVoterStepsEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		spec := rapid.SampledFrom([]string{"L", "X"}).Draw(t, "leader")
		voters := 1
		for range rapid.IntRange(0, 9).Draw(t, "others") {
			r := rapid.SampledFrom([]string{"V", "v", "D", "d", "G", "g", "W", "R"}).Draw(t, "server")
			if r[0] < 'a' {
				if voters == raftlog.MaxVoters {
					continue
				}
				voters++
			}
			spec += r
		}
		followVoterSteps(t, spec, rapid.SliceOfN(rapid.SampledFrom([]string{"", "a", "b", "c", "d"}), 0, len(spec)).Draw(t, "zones")...)
	})
}

// With one dead and one leaving voter, the quorum needs the leaving one until the dead one is demoted.
func TestLeavingVoterStaysForTheMajority(t *testing.T) {
	followVoterSteps(t, "LDW")
}

// followVoterSteps applies nextVoter until it returns no change, and checks each step.
func followVoterSteps(t interface{ Fatalf(string, ...any) }, spec string, zones ...string) []server {
	servers := seatsOf(spec)
	for i, zone := range zones {
		servers[i].zone = zone
	}
	for step := 0; ; step++ {
		if step > 20 {
			t.Fatalf("%s: no end", spec)
		}
		had := hasQuorumWithout(servers, "")
		p, d := nextVoter(servers, staying(servers))
		switch {
		case p != nil && (p.voter || !p.ready()), d != nil && (!d.voter || d.self):
			t.Fatalf("%s: promote %+v, demote %+v", spec, p, d)
		case p != nil:
			p.voter = true
		case d != nil:
			d.voter = false
		default:
			return servers
		}
		n := 0
		for _, s := range servers {
			if s.voter {
				n++
			}
		}
		if n > raftlog.MaxVoters || n == 0 {
			t.Fatalf("%s: %d voters", spec, n)
		}
		if had && !hasQuorumWithout(servers, "") {
			t.Fatalf("%s: the majority is gone", spec)
		}
	}
}

// From any voters, healthy members in three zones or more end with a quorum outside each zone.
func TestVotersEndSpread(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 3))
		n := 3 + rng.IntN(8)
		voters := 1 + rng.IntN(min(n, raftlog.MaxVoters))
		zones := []string{"a", "b", "c"}
		for len(zones) < n {
			zones = append(zones, string("aaabbcd"[rng.IntN(7)]))
		}
		rng.Shuffle(n, func(i, j int) { zones[i], zones[j] = zones[j], zones[i] })
		servers := followVoterSteps(t, "LVVVV"[:voters]+strings.Repeat("v", n-voters), zones...)
		for _, zone := range zones {
			for i := range servers {
				servers[i].heard = servers[i].zone != zone
			}
			if !hasQuorumWithout(servers, "") {
				t.Fatalf("seed %d: no quorum without zone %s: %+v", seed, zone, servers)
			}
		}
	}
}
