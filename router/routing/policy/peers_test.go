package policy

import (
	"testing"
	"time"
)

// A peer fills a slot in the same step in which it frees it, so its count stays the same.
func TestPeersReplacedRequestRaisesNoCapacity(t *testing.T) {
	var l LoadBalancer
	var k Load
	l.SetPeers(0, &k, Work{Requests: 8, Tokens: 4000, Context: 4000})
	b := l.Book(0, &Prompt{Tokens: 300, Streamed: true}, []Candidate{{Load: &k}})
	l.SetPeers(time.Second, &k, Work{Requests: 8, Tokens: 3900, Context: 3900})
	l.FirstToken(time.Second, &b)
	if k.capacity.requests != 8 {
		t.Errorf("the capacity is %v, although the peer's new request waits behind the eighth", k.capacity.requests)
	}
}

func TestGaugeCorrectsTheBacklogOfPeersWithoutStreams(t *testing.T) {
	var l LoadBalancer
	var k Load
	for n := range 100 {
		l.SetPeers(0, &k, Work{Requests: n, Tokens: 8000 * n, Context: 8000 * n})
	}
	now := time.Second
	if !k.WantsGauge(now) {
		t.Fatalf("a backlog of %.0f s is not checked", k.prefillEnd)
	}
	l.Gauge(now, &k, 99, 0)
	if backlog := k.prefillEnd - now.Seconds(); backlog > 0.5 {
		t.Errorf("the backlog is %.1f s, although no request waits", backlog)
	}
}

// The router that overrates an engine most sends it most prefills, so nothing else would correct that router.
func TestPeersLateFirstTokenPostponesTheLaterPrefills(t *testing.T) {
	var l LoadBalancer
	var k Load
	l.SetPeers(0, &k, Work{Requests: 1, Tokens: 500, Queued: 500, Context: 500})
	l.Book(0, &Prompt{Tokens: 8000}, []Candidate{{Load: &k}})
	now := 10 * time.Second
	l.SetPeers(now, &k, Work{Requests: 1, Tokens: 500, Context: 500})
	want := initialToken * prefillWork(0, 8000)
	if backlog := k.prefillEnd - now.Seconds(); backlog < 0.99*want || backlog > 1.01*want {
		t.Errorf("the backlog is %.2f s, want the %.2f s of the prefill behind the peer's stream", backlog, want)
	}
}

func TestPeersFirstTokenLeavesNoBacklogOfOwnStreams(t *testing.T) {
	var l LoadBalancer
	var k Load
	l.SetPeers(0, &k, Work{Requests: 1, Tokens: 500, Queued: 500, Context: 500})
	b := l.Book(0, &Prompt{Tokens: 8000, Streamed: true}, []Candidate{{Load: &k}})
	l.FirstToken(time.Second, &b)
	l.SetPeers(time.Second, &k, Work{Requests: 1, Tokens: 500, Context: 500})
	if backlog := k.prefillEnd - 1; backlog > 0 {
		t.Errorf("the backlog is %.2f s, although both streams have begun", backlog)
	}
}

func TestPeersPrefillCountsAlthoughAnotherRequestEndsWithIt(t *testing.T) {
	var l, peer LoadBalancer
	var k, atPeer Load
	book := func(now time.Duration) Booking {
		return peer.Book(now, &Prompt{Tokens: 8000}, []Candidate{{Load: &atPeer}})
	}
	first := book(0)
	book(0)
	l.SetPeers(0, &k, atPeer.Work())
	now := 10 * time.Second
	peer.Finish(now, first)
	book(now)
	l.SetPeers(now, &k, atPeer.Work())
	want := initialToken * prefillWork(0, 8000)
	if backlog := k.prefillEnd - now.Seconds(); backlog < 0.99*want || backlog > 1.01*want {
		t.Errorf("the backlog is %.2f s, want the %.2f s of the peer's new prefill", backlog, want)
	}
}
