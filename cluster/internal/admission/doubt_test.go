package admission

import (
	"testing"
	"time"
)

func TestDoubtedTimestampsShowProgressButEndNoMark(t *testing.T) {
	const now, stamp = time.Hour, 7 * time.Hour
	var m Meter
	m.OnDrained(now - 40*time.Second)
	m.Doubt()
	for read := time.Duration(0); read < time.Minute; read += 100 * time.Millisecond {
		m.OnBatch(now, stamp+read)
		if want := max(40*time.Second-read, MarkFrom); m.Lag(now) != want {
			t.Fatalf("lag %v after %v of the backlog, want %v", m.Lag(now), read, want)
		}
	}
	m.OnDrained(now)
	m.OnBatch(now+time.Minute, stamp+2*time.Minute)
	if lag := m.Lag(now + time.Minute); lag != 0 {
		t.Errorf("lag %v after a ping", lag)
	}
}
