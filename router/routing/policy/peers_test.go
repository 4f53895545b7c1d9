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
