package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

var (
	pullingRank = catalog.Registration{Worker: "engine", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1", PullAddress: "e:7777"}
	tenMinutes  = catalog.DrainPeriod{Start: 1_800_000_000_000, End: 1_800_000_600_000}
)

func imageWithGradualDrain(t *testing.T, protocol int) []byte {
	s := stateWithRanks(t, protocol, pullingRank)
	drainErr := s.drainWorker(catalog.Drain{Worker: "engine", By: catalog.ByOperator, Period: tenMinutes})
	image, err := s.Snapshot()
	if err := errors.Join(drainErr, err); err != nil {
		t.Fatal(err)
	}
	return image
}

// The fixture is the image at protocol 16. Before it, every member must drop the fields, and write an image that
// release 1.2 reads.
func TestImageOfFormat10(t *testing.T) {
	fixture, err := os.ReadFile("testdata/image-10.msgpack")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		image   []byte
		format  int
		address string
		period  catalog.DrainPeriod
	}{
		{fixture, 10, "e:7777", tenMinutes},
		{imageWithGradualDrain(t, Protocol16), 10, "e:7777", tenMinutes},
		{imageWithGradualDrain(t, Protocol15), 9, "", catalog.DrainPeriod{}},
	} {
		var header struct{ Format int }
		restored, err := Restore(c.image)
		if err := errors.Join(err, msgpack.Unmarshal(c.image, &header)); err != nil {
			t.Fatal(err)
		}
		w, _ := restored.View().Catalog.Worker("engine")
		if header.Format != c.format || w.Ranks[0].PullAddress != c.address || w.Period != c.period || w.Drainers != catalog.ByOperator {
			t.Errorf("image of format %d with %+v, want format %d with %q and %v", header.Format, w, c.format, c.address, c.period)
		}
	}
}

func TestPullAddressChangesInPlace(t *testing.T) {
	for _, c := range []struct {
		protocol             int
		address, unset, want string
		err                  error
	}{
		{Protocol16, ":1", "", ":1", nil},
		{Protocol16, "", "pull_address", "", nil},
		{Protocol16, "", "", "e:7777", catalog.ErrConflict},
		{Protocol15, ":1", "", "", catalog.ErrConflict}, // release 1.2 sees a repeated registration
		{Protocol15, "", "pull_address", "", catalog.ErrInvalid},
	} {
		s := stateWithRanks(t, c.protocol, pullingRank)
		again := pullingRank
		again.PullAddress = c.address
		again.Unset = c.unset
		s.index++
		err := s.register(Registration{Registration: again})
		if w, _ := s.catalog.View().Worker("engine"); !errors.Is(err, c.err) || w.Ranks[0].PullAddress != c.want || w.Ranks[0].Incarnation != 1 {
			t.Errorf("%+v: %v, and the rank is %+v", c, err, w.Ranks[0])
		}
	}
}

func TestGradualDrainOnlyShortens(t *testing.T) {
	s := stateWithRanks(t, Protocol16, pullingRank)
	period := func(start, end int64) catalog.DrainPeriod { return catalog.DrainPeriod{Start: start, End: end} }
	atOnce := catalog.DrainPeriod{}
	for _, step := range []struct {
		name  string
		drain catalog.Drain
		want  catalog.DrainPeriod
	}{
		{"it begins", catalog.Drain{By: catalog.ByOperator, Period: period(100, 700)}, period(100, 700)},
		{"repeated", catalog.Drain{By: catalog.ByOperator, Period: period(200, 800)}, period(100, 700)},
		{"repeated without a period", catalog.Drain{By: catalog.ByOperator}, period(100, 700)},
		{"the pod is unready", catalog.Drain{By: catalog.ByDiscovery}, atOnce},
		{"the pod is ready", catalog.Drain{By: catalog.ByDiscovery, Undo: true}, period(100, 700)},
		{"shortened", catalog.Drain{By: catalog.ByOperator, Period: period(300, 300)}, period(100, 300)},
		{"undone", catalog.Drain{By: catalog.ByOperator, Undo: true, Period: period(300, 400)}, atOnce},
		{"drained at once", catalog.Drain{By: catalog.ByOperator}, atOnce},
		{"too late for a period", catalog.Drain{By: catalog.ByOperator, Period: period(400, 900)}, atOnce},
	} {
		step.drain.Worker = "engine"
		s.index++
		err := s.drainWorker(step.drain)
		if w, _ := s.catalog.View().Worker("engine"); err != nil || w.Period != step.want {
			t.Errorf("%s: period %v, want %v: %v", step.name, w.Period, step.want, err)
		}
	}
}
