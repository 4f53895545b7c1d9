package misses

import (
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestScansCountForTheQueriesThatTheyStandFor(t *testing.T) {
	sum := func(all ...scans) (s scans) {
		for i := range all {
			s.add(&all[i])
		}
		return s
	}
	for name, c := range map[string]struct {
		scans         scans
		share, margin float64
	}{
		"every query":   {sum(oneScan(1, 10, 0, 0), oneScan(1, 10, 10, 10)), 0.5, 0},
		"equal shares":  {sum(oneScan(8, 10, 5, 5), oneScan(8, 40, 20, 20)), 0.5, 0},
		"a rising rate": {sum(oneScan(1, 10, 0, 0), oneScan(4, 10, 10, 10)), 0.8, 2 * math.Sqrt(4*3*2*2) / 50},
	} {
		if share, margin := c.scans.frequentShare(); math.Abs(share-c.share)+math.Abs(margin-c.margin) > 1e-9 {
			t.Errorf("%s: %.3f ± %.3f, want %.3f ± %.3f", name, share, margin, c.share, c.margin)
		}
	}
}

// The models share the node's scans, and the later turns have far more changed blocks than the first.
func TestBurstOfShortPromptsToManyModels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		fleets, traffic := make([]*fleet, 11), make([]*chats, 11)
		for i := range fleets {
			fleets[i] = s.add(fmt.Sprint("m", i), newFleet(2, 1e5))
			traffic[i] = chats{open: 20, turns: 5, system: 4, turn: 15, stamped: true}.begin(uint64(i))
		}
		for range 110 {
			for i := range fleets {
				s.query(fmt.Sprint("m", i), traffic[i].next(), nil)
			}
			time.Sleep(50 * time.Millisecond)
		}
		awaitReport()
		squares := 0.0
		for i, f := range fleets {
			off := s.find(fmt.Sprint("m", i)).Outcomes.ChangedPrefix - f.truth.ChangedPrefix/f.total
			squares += off * off
		}
		if typical := math.Sqrt(squares / float64(len(fleets))); typical > 0.02 {
			t.Errorf("the changed shares are off by %.3f", typical)
		}
	})
}

// No block of the system prompt is a sample, so the node must remember it from one query to the next.
func TestTimestampOfAQuietModelBesideABusyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("quiet", newFleet(1, 1e5))
		s.add("busy", newFleet(1, 0))
		s.meters[0].deliver(&message{Batches: []batch{{Model: "quiet", Group: "default", BlockSize: blockSize, Level: 6, Thinned: true}}})
		quiet := chats{open: 1, turns: 1, system: 10, turn: 10, stamped: true}.begin(1)
		busy := chats{open: 1, turns: 1, turn: 100}.begin(2)
		for range 60 {
			s.query("quiet", quiet.next(), nil)
			for range 50 {
				s.query("busy", busy.next(), nil)
				time.Sleep(10 * time.Millisecond)
			}
		}
		awaitReport()
		near(t, "changed", s.find("quiet").Outcomes.ChangedPrefix, f.truth.ChangedPrefix/f.total)
	})
}
