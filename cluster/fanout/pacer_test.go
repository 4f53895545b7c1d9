package fanout

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

func TestResyncsRestOnlyAfterALateWakeUp(t *testing.T) {
	for late, want := range map[time.Duration]time.Duration{0: 0, timerSlack: 0, 3 * time.Millisecond: 16 * time.Millisecond, time.Hour: maxRest} {
		var p pacer
		now := time.Now()
		if delay, check := p.count(now, checkBytes); delay > 0 || !check {
			t.Fatalf("at first: a delay of %v, check %t", delay, check)
		}
		p.woke(now.Add(-late), now)
		if delay, check := p.count(now, 1); max(delay, 0) != want || check {
			t.Errorf("%v late: a delay of %v, want %v; check %t", late, delay, want, check)
		}
	}
}

func TestRestLastsUntilTheResyncIsAcknowledged(t *testing.T) {
	const delay, large = 10 * time.Millisecond, admission.MinWindow + 1
	for _, c := range []struct {
		bytes     int
		ack, want time.Duration
	}{{large, delay / 2, delay}, {large, 3 * delay, 3 * delay}, {large, time.Hour, drainTimeout}, {large - 1, time.Hour, delay}} {
		synctest.Test(t, func(t *testing.T) {
			p, id := newFixture(t, nil), sessionTo("b", 1)
			p.fan.OnPeer(id, true)
			b := p.fan.peers.get("b")
			rs := &resync{f: p.fan, s: &slot{}, target: b, sess: b.cur.Load()}
			rs.sess.resyncs.OnSend(0, 1, c.bytes)
			defer time.AfterFunc(c.ack, func() { p.fan.OnAck(id, 1) }).Stop()
			began := time.Now()
			if rs.rest(t.Context(), delay); time.Since(began) != c.want {
				t.Errorf("%+v: the rest took %v", c, time.Since(began))
			}
		})
	}
}
