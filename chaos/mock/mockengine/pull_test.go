package mockengine

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

const (
	pulledBlocks = 8
	pulledTokens = pulledBlocks * 16
)

// pullingPair has the servers at a:1 and b:1, whose host tiers hold two prompts each.
type pullingPair struct {
	t       *testing.T
	a, b    *Server
	prompts uint32
}

func newPullingPair(t *testing.T) *pullingPair {
	var peers PullNetwork
	start := func(address string) *Server {
		s, err := NewServer(Config{Capacity: 1000, HostCapacity: 2 * pulledBlocks}, transporttest.NewNetwork(transporttest.NetworkConfig{}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() }) // a crashed server has closed its sockets
		peers.Join(s, address)
		return s
	}
	return &pullingPair{t: t, a: start("a:1"), b: start("b:1")}
}

// computedOn returns a new prompt that a server has served.
func (p *pullingPair) computedOn(s *Server) []uint32 {
	p.prompts++
	prompt := slices.Repeat([]uint32{p.prompts}, pulledTokens+1)
	p.ask(s, prompt, "")
	return prompt
}

// ask serves a prompt, and returns the progress at its first token.
func (p *pullingPair) ask(s *Server, prompt []uint32, source string) (first Progress) {
	p.t.Helper()
	j := newJob(slices.Clone(prompt), 40)
	if host, port, err := net.SplitHostPort(source); err == nil {
		j.source = PullSource{RequestID: "id", Host: host}
		j.source.Port, _ = strconv.Atoi(port)
	}
	s.OnProgress = func(progress Progress) {
		if !progress.Done {
			first = progress
		}
	}
	if err := s.submit(j); err != nil {
		p.t.Fatal(err)
	}
	if finished, err := s.Advance(s.now + time.Minute); finished != 1 || err != nil {
		p.t.Fatalf("%d finished, error %v", finished, err)
	}
	return first
}

func (p *pullingPair) expect(situation string, got Progress, cached int, stalled bool) {
	p.t.Helper()
	if got.Cached != cached || (got.Elapsed >= PullStall) != stalled {
		p.t.Errorf("%s: %d cached tokens after %v, want %d, and a stall: %v", situation, got.Cached, got.Elapsed, cached, stalled)
	}
}

func TestPullsReadOnlyTheHostTierAfterAHandshake(t *testing.T) {
	p := newPullingPair(t)
	p.expect("the first request", p.ask(p.b, p.computedOn(p.a), "a:1"), 0, false)
	p.expect("the second", p.ask(p.b, p.computedOn(p.a), "a:1"), pulledTokens, false)
	p.expect("the other direction", p.ask(p.a, p.computedOn(p.b), "b:1"), pulledTokens, false)
	p.expect("no source", p.ask(p.b, p.computedOn(p.a), ""), 0, false)
	for range 2 {
		p.expect("another spelling", p.ask(p.b, p.computedOn(p.a), "A:1"), 0, false)
	}

	evicted, restored := p.computedOn(p.a), p.computedOn(p.a)
	p.computedOn(p.a)
	p.computedOn(p.a)
	p.expect("only on the device", p.ask(p.b, evicted, "a:1"), 0, false)
	p.expect("the source itself", p.ask(p.a, restored, ""), pulledTokens, false)
	p.expect("after a hit on the device", p.ask(p.b, restored, "a:1"), pulledTokens, false)

	withOutput := newJob(p.computedOn(p.a), 40).tokens
	p.expect("generated tokens", p.ask(p.b, withOutput, "a:1"), pulledTokens, false)
	if m := p.b.metrics(); !strings.Contains(m, `tier="1:p2p"} 1.0`) || !strings.Contains(m, `source="p2p"} 384.0`) {
		t.Errorf("metrics after three pulls:\n%s", m)
	}
}

func TestTargetAnnouncesAPullForItsHostTierFirst(t *testing.T) {
	p := newPullingPair(t)
	p.ask(p.b, p.computedOn(p.a), "a:1")
	j := newJob(p.computedOn(p.a), 1)
	j.source = PullSource{RequestID: "id", Host: "a", Port: 1}
	if err := p.b.submit(j); err != nil {
		t.Fatal(err)
	}
	p.b.model.Advance(p.b.now + time.Second)
	var tiers []indexer.Tier
	for _, e := range p.b.sched.out.events {
		if len(e.Tokens) == pulledTokens {
			tiers = append(tiers, e.Tier)
		}
	}
	if !slices.Equal(tiers, []indexer.Tier{indexer.Host, indexer.Device}) || len(p.a.sched.out.events) > 0 {
		t.Errorf("the target stored in %v, and the source has %d events", tiers, len(p.a.sched.out.events))
	}
}

func TestPullsFromFrozenAndCrashedSources(t *testing.T) {
	p := newPullingPair(t)
	p.ask(p.b, p.computedOn(p.a), "a:1")
	first, second := p.computedOn(p.a), p.computedOn(p.a)
	p.a.Freeze()
	p.expect("frozen", p.ask(p.b, first, "a:1"), 0, true)
	p.expect("still frozen", p.ask(p.b, second, "a:1"), 0, false)
	p.a.Thaw()
	p.expect("thawed", p.ask(p.b, p.computedOn(p.a), "a:1"), 0, false)
	p.expect("connected again", p.ask(p.b, p.computedOn(p.a), "a:1"), pulledTokens, false)

	lost := p.computedOn(p.a)
	if err := p.a.Crash(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.expect("crashed", p.ask(p.b, lost, "a:1"), 0, false)
	if err := p.a.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.expect("restarted", p.ask(p.b, p.computedOn(p.a), "a:1"), 0, false)
	p.expect("connected after the restart", p.ask(p.b, p.computedOn(p.a), "a:1"), pulledTokens, false)
}
