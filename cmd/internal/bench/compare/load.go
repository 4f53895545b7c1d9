package compare

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

// FleetLoad sizes the rows that play a fleet in real time. Zero values select the defaults.
type FleetLoad struct {
	Workers int
	Rate    float64       // requests per second of one worker
	Queries float64       // per second
	Window  time.Duration // of one measurement
}

// The default load is a quarter of the reference fleet's, which two cores can both play and index.
const (
	referenceWorkers = 2000
	defaultRate      = 0.25
	defaultWindow    = 5 * time.Second
)

// Validate reports the first unusable value.
func (l FleetLoad) Validate() error {
	switch {
	case l.Workers < 0 || l.Workers > 10_000:
		return fmt.Errorf("%w: %d workers, expected 1 to 10000", bench.ErrJob, l.Workers)
	case !(l.Rate >= 0 && l.Rate <= 100):
		return fmt.Errorf("%w: %g requests per second and worker, expected above 0 and at most 100", bench.ErrJob, l.Rate)
	case !(l.Queries >= 0 && l.Queries <= 100_000):
		return fmt.Errorf("%w: %g queries per second, expected above 0 and at most 100000", bench.ErrJob, l.Queries)
	case l.Window < 0:
		return fmt.Errorf("%w: window %v, expected a positive duration", bench.ErrJob, l.Window)
	}
	return nil
}

// Fleet returns the fleet of the ingest rows. Prompts have the reference fleet's mean length.
func (b *Bench) Fleet() pacedfleet.Config {
	return pacedfleet.Config{
		Workers:        cmp.Or(b.Workers, b.Size(referenceWorkers, 24)),
		PromptBlocks:   b.Size(850, 64),
		Capacity:       b.Size(8192, 256),
		OwnFirstBlocks: b.OwnFirstBlocks,
	}
}

// WindowLength returns the duration of one measurement.
func (b *Bench) WindowLength() time.Duration {
	return cmp.Or(b.Window, defaultWindow/time.Duration(b.Size(1, 10)))
}

// RequestRate returns the whole fleet's requests per second.
func (b *Bench) RequestRate(fleet pacedfleet.Config) float64 {
	return cmp.Or(b.Rate, defaultRate) * float64(fleet.Workers)
}
