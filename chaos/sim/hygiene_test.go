package sim

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// A logged error is a failure, unless an injected fault explains it.
func TestAlarms(t *testing.T) {
	for _, c := range []struct {
		name string
		say  func(p *process)
		bad  bool
	}{
		{"a warning", func(p *process) { p.node.w.logger(p).Warn("a member takes no part") }, false},
		{"an error", func(p *process) { p.node.w.logger(p).With("component", "raft").Error("log entry left out", "index", 3) }, true},
		{"an error that a fault explains", func(p *process) { p.node.w.logger(p).Error(expectedErrors[0], "error", errors.ErrUnsupported) }, false},
		{"an error of a process that was killed", func(p *process) {
			p.killed.Store(true)
			p.node.w.logger(p).Error("log entry left out")
		}, false},
		{"an entry that a leader misses", func(p *process) {
			log := raftlog.HCLog(p.node.w.logger(p))
			log.Info("entering leader state")
			log.Error("failed to get log", "index", 3)
		}, true},
		{"an entry that a former leader misses", func(p *process) {
			log := raftlog.HCLog(p.node.w.logger(p))
			log.Info("entering leader state")
			log.Info("entering follower state")
			log.Error("failed to get log", "index", 3)
		}, false},
	} {
		for _, log := range []func(string){nil, func(string) {}} {
			w := newWorld(Config{Log: log})
			c.say(&process{node: &node{w: w, name: "n0"}})
			if w.failed() != c.bad {
				t.Errorf("%s: %v", c.name, w.mu.failures)
			}
		}
	}
}

func TestUneven(t *testing.T) {
	members := []state.Member{{Name: "a"}, {Name: "b"}}
	a, b := []state.Owner{{Name: "a"}}, []state.Owner{{Name: "b"}}
	for _, c := range []struct {
		owners [][]state.Owner
		bad    bool
	}{
		{[][]state.Owner{a, b}, false}, {[][]state.Owner{a, b, a}, false}, {[][]state.Owner{a, a}, true}, {[][]state.Owner{a, b, a, a}, true},
	} {
		if s := uneven(&state.View{Members: members, Owners: c.owners}); (s != "") != c.bad {
			t.Errorf("%v: %q", c.owners, s)
		}
	}
}

func TestTerms(t *testing.T) {
	r := newRaftNet(nil)
	r.noteCandidacy("n1", &raft.RequestVoteRequest{Term: firstTerms + 2, LeadershipTransfer: true})
	if s := r.tooManyTerms(2); s != "" {
		t.Error(s)
	}
	if s := r.tooManyTerms(1); !strings.Contains(s, "term 5 by n1") || !strings.HasSuffix(s, "a transfer") {
		t.Errorf("an election without a reason is reported as %q", s)
	}
	r.setSlowQuorum(true)
	r.noteCandidacy("n2", &raft.RequestVoteRequest{Term: firstTerms + 9})
	if r.tooManyTerms(2) == "" {
		t.Error("a slow quorum excuses any rate of elections")
	}
	r.mu.slowFor = 20 * heartbeat
	if r.tooManyTerms(2) != "" || r.tooManyTerms(1) == "" {
		t.Error("exactly the elections of a slow quorum must be excused")
	}
}
