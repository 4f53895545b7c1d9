package admission

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

var start = time.Unix(1e9, 0)

// sustain repeats a sample at every step, and returns the time of the last.
func sustain(h *History, from time.Time, d time.Duration, s Sample) (now time.Time) {
	for at := time.Duration(0); at < d; at += StepEvery {
		now = from.Add(at)
		*h = h.Step(now, s)
	}
	return now
}

func TestManualHasThePressureTable(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/design/pressure.md")
	if err != nil {
		t.Fatal(err)
	}
	for observation, s := range map[string]Sample{
		"Most links have a delay of 50 ms":                   {LinkDelay: 50 * time.Millisecond},
		"Input waits in the node":                            {Unread: true},
		"A few streams are late":                             {Late: true},
		"Some streams are paused":                            {Streams: Behind},
		"A twentieth of the read streams are late":           {Streams: Full, Late: true},
		"The same, while input waits in the node":            {Streams: Full, Late: true, Unread: true},
		"Most links have a delay of 150 ms":                  {LinkDelay: 150 * time.Millisecond},
		"The same, while half of the timers fire 20 ms late": {LinkDelay: 150 * time.Millisecond, CPUShort: true},
		"Most links have a delay of 400 ms":                  {LinkDelay: 400 * time.Millisecond},
	} {
		var h History
		p := h.At(sustain(&h, start, time.Second, s))
		if row := fmt.Sprintf("| %s | %v | %s |", observation, p.Level, cmp.Or(p.Cause, "none")); !strings.Contains(string(manual), row) {
			t.Errorf("the manual lacks the row %s", row)
		}
	}
}

func TestPressureEnds(t *testing.T) {
	var h History
	last := sustain(&h, start, time.Second, Sample{Streams: Full, Late: true, Unread: true, DiskStalled: true})
	for after, want := range map[time.Duration]Pressure{
		levelFor - 1: {Level: Full, Cause: CPU, Unread: true, DiskStalled: true},
		levelFor:     {Cause: CPU},
		causeFor:     {},
	} {
		if got := h.At(last.Add(after)); got != want {
			t.Errorf("after %v: %+v, want %+v", after, got, want)
		}
	}
}

func TestCauseFollowsTheBottleneck(t *testing.T) {
	var h History
	now := start
	for _, c := range []struct {
		what   string
		d      time.Duration
		sample Sample
		want   Cause
	}{
		{"a short queue", time.Second, Sample{Queued: true}, ""},
		{"late streams", time.Second, Sample{Late: true}, Network},
		{"a short stall", time.Second, Sample{Late: true, Unread: true}, Network},
		{"a long one", 2 * time.Second, Sample{Late: true, Unread: true}, CPU},
		{"the backlog that remains", time.Minute, Sample{Streams: Behind}, CPU},
		{"its last streams", time.Minute, Sample{Repaying: true}, CPU},
		{"calm", causeFor, Sample{}, ""},
	} {
		now = sustain(&h, now.Add(StepEvery), c.d, c.sample)
		if got := h.At(now).Cause; got != c.want {
			t.Errorf("%s: cause %q, want %q", c.what, got, c.want)
		}
	}
}

func TestDeadlineCountsOnlyTimeWithoutPressureAndEnds(t *testing.T) {
	const timeout = 5 * time.Second
	for pressed, want := range map[time.Duration]time.Duration{0: timeout, 20 * time.Second: timeout + 20*time.Second, time.Hour: timeout + MaxExtension} {
		d, at := NewDeadline(start, timeout), time.Duration(0)
		for !d.Expired(start.Add(at), at <= pressed) {
			at += time.Second
		}
		if at != want {
			t.Errorf("under pressure for %v, it ends after %v, want %v", pressed, at, want)
		}
	}
	if new(Deadline).Expired(start, false) {
		t.Error("a deadline that is not set expires")
	}
}

func TestShortQueuesRaiseNoLevel(t *testing.T) {
	h := History{}.Step(start, Sample{Queued: true})
	if got := h.At(start.Add(causeFor - 1)); got != (Pressure{Queued: true}) || h.At(start.Add(causeFor)).Queued {
		t.Errorf("%+v", got)
	}
}
