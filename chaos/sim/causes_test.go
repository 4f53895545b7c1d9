package sim

import (
	"testing"
	"time"
)

// story drives the checker for an engine that n0 ingests. n1 and n2 own one partition, n0 and n1 the other.
type story struct {
	causes
	placement
	now      time.Time
	state    int
	impaired map[string]time.Time
	accepted bool // the latest view
}

func (s *story) publish() int { s.state++; return s.state }

func (s *story) show() {
	s.accepted = s.see(s.placement, func(node string) time.Time { return s.impaired[node] })
}

// calm lets enough time pass that earlier faults are over.
func (s *story) calm() {
	for range 2 {
		s.now = s.now.Add(recovers)
		s.acknowledged(since{s.publish(), s.incarnation}, s.now, s.now)
	}
}

var storySteps = map[rune]func(*story){
	'.': (*story).calm,
	'a': func(s *story) { s.acknowledged(since{s.publish(), s.incarnation}, s.now, s.now) },
	'R': func(s *story) { s.restarted(s.publish()) },
	'L': func(s *story) { s.lost(s.publish()) },
	'G': func(s *story) { s.registrations++ },
	'Z': func(s *story) { s.frozen = s.now },
	'0': func(s *story) { s.impaired["n0"] = s.now },
	'1': func(s *story) { s.impaired["n1"] = s.now },
	'2': func(s *story) { s.impaired["n2"] = s.now },
	'3': func(s *story) { s.impaired["n3"] = s.now },
	'm': func(s *story) { s.placement.owners = [][]string{{"n2", "n3"}, {"n0", "n3"}}; s.show() },
	'f': func(s *story) {
		s.epoch, s.ingestNode, s.released, s.catchingUp = s.epoch+1, "n3", false, true
		s.show()
	},
	'c': func(s *story) { s.catchingUp = false; s.show() },
	'h': func(s *story) { s.epoch, s.ingestNode, s.released = s.epoch+1, "n3", true; s.show() },
	'e': func(s *story) { s.incarnation++; s.show() },
	's': func(s *story) { s.short, s.shortAt = s.replacement, s.now },
	'g': func(s *story) { s.source, s.incarnation = s.source+1, s.incarnation+1; s.show() },
}

// Capitals and digits are faults: Restart, Loss, reGistration, freeZe, and node n0 to n3. The others are
// observations: acknowledgement, move, failover, caught up, handover, end, a new source (g),
// and a fault that may leave the failover's incarnation without its replay (s).
func TestCausesOfAnEnd(t *testing.T) {
	for _, c := range []struct {
		name, steps string
		want        bool
	}{
		{"nothing happened", "e", false},
		{"restart", "Re", true},
		{"failover of an incarnation that has just begun", "Refe", true},
		{"that failover ends only one", "Refee", false},
		{"restart handled twice", "Rehe", false},
		{"restart that the incarnation outlived", "Rae", false},
		{"two restarts and a skipped replay", "RReee", true},
		{"two restarts and four ends", "RReeee", false},
		{"loss", "Le", true},
		{"loss handled twice", "Leae", false},
		{"new replay meets an old loss", "LeaGge", true},
		{"loss of an earlier run", "LeaReaGge", false},
		{"registration", "Gg", true},
		{"registration that nobody requested", "Ggg", false},
		{"handover beside failed owners", "12he", false},
		{"failed owners without a failover", "12e", false},
		{"failover with a replica left", "02fe", false},
		{"failover without one", "12fe", true},
		{"one failover and two ends", "12fee", false},
		{"failover after the owners recovered", "12.fe", false},
		{"failover that has completed", "12fcae", false},
		{"acknowledgement before it has caught up", "12fae", true},
		{"failover while the replicas moved", "1m2fe", true},
		{"failover to an impaired node", "3fe", true},
		{"its replacement lacks the replay", "3fesahe", true},
		{"that one starts over only once", "3fesee", false},
		{"its history is no longer short", "3fes.e", false},
		{"a restart ends it first", "3fesRee", false},
		{"its replacement has the replay", "3feahe", false},
		{"failover of a frozen engine", "Zfe", true},
		{"frozen engine alone", "Ze", false},
		{"failover before the first cursor", "Reafe", true},
		{"failover after it", "Re.fe", false},
	} {
		s := &story{now: time.Now(), impaired: map[string]time.Time{}}
		s.placement = placement{source: 1, incarnation: 1, epoch: 1, ingestNode: "n0", owners: [][]string{{"n1", "n2"}, {"n0", "n1"}}}
		s.show()
		s.calm()
		for i, step := range c.steps {
			if !s.accepted {
				t.Errorf("%s: %q is rejected already", c.name, c.steps[:i])
			}
			storySteps[step](s)
		}
		if s.accepted != c.want {
			t.Errorf("%s: accepted %t, want %t", c.name, s.accepted, c.want)
		}
	}
}

// restartInHandover repeats the step restartBeforeRelease.
func restartInHandover(seed uint64, _ int) (Config, []Step) {
	steps := []Step{{"calm", 0, 0, time.Second, seed}}
	for i := range 6 {
		steps = append(steps, Step{"hand over", 3, 0, time.Second, seed<<8 + uint64(i)})
	}
	return Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2}, steps
}

func TestRestartInHandoverEndsOneIncarnation(t *testing.T) {
	if total, _ := schedules(t, restartInHandover, 2); total.Incarnations == 0 || total.Failovers == 0 {
		t.Errorf("no engine restarted, or no stream moved: %+v", total)
	}
}
