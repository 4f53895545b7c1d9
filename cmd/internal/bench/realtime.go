package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/routerload"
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
		return fmt.Errorf("%w: %d workers, expected 1 to 10000", ErrJob, l.Workers)
	case !(l.Rate >= 0 && l.Rate <= 100):
		return fmt.Errorf("%w: %g requests per second and worker, expected above 0 and at most 100", ErrJob, l.Rate)
	case !(l.Queries >= 0 && l.Queries <= 100_000):
		return fmt.Errorf("%w: %g queries per second, expected above 0 and at most 100000", ErrJob, l.Queries)
	case l.Window < 0:
		return fmt.Errorf("%w: window %v, expected a positive duration", ErrJob, l.Window)
	}
	return nil
}

// fleet returns the fleet of the ingest rows. Prompts have the reference fleet's mean length.
func (b *peerBench) fleet() pacedfleet.Config {
	return pacedfleet.Config{Workers: cmp.Or(b.Workers, b.size(referenceWorkers, 24)), PromptBlocks: b.size(850, 64), Capacity: b.size(8192, 256)}
}

func (b *peerBench) window() time.Duration {
	return cmp.Or(b.Window, defaultWindow/time.Duration(b.size(1, 10)))
}

// figure is a measure that each arm has. Its targets apply to the ratio of the arms.
type figure struct {
	key, title, unit string
	must, aim        float64
	noRatio          bool
}

// fleetRow returns a row of kvcluster beside another arm, or alone if that is "".
func fleetRow(name, title, other string, prepare func(context.Context, *peerBench) (peerRepetition, error), figures ...figure) peerRow {
	row := Row{Name: name, Title: title, Arms: []string{armOne}}
	if other != "" {
		row.Arms = append(row.Arms, other)
	}
	for _, f := range figures {
		measures := compared(armOne, other, f.key, f.title, f.unit, false, f.must, f.aim)
		switch {
		case other == "":
			measures = measures[:1]
		case f.noRatio:
			measures = measures[:2]
		}
		if f.noRatio {
			measures[0].AtLeast, measures[0].Aim = f.must, f.aim
		}
		row.Measures = append(row.Measures, measures...)
	}
	return peerRow{row, prepare}
}

func realtimeRows(other string) []peerRow {
	busiest := figure{key: "busiest", title: "cores of the busiest node, ingest", unit: "cores", must: 0.7, aim: 0.4}
	return []peerRow{
		fleetRow("one", "real-time ingest and queries, one node", other, pacedIngest(1), ingestFigures(0.75, 0.5, 1.1)...),
		fleetRow("eight", "real-time ingest and queries, eight nodes", other, pacedIngest(8), slices.Insert(ingestFigures(0, 0, 1.1), 0, busiest)...),
		fleetRow("idle", "a proxy without requests", other, prepareIdleProxy, figure{key: "cores", title: "CPU", unit: "cores", must: 0.25, aim: 0.1}),
		fleetRow("proxy", "CPU per request of a proxy and its node", other, routedRequests(routerload.Proxy), requestFigures...),
		fleetRow("picker", "CPU per request of a picker and its node", other, routedRequests(routerload.Picker), requestFigures...),
	}
}

// MeasureRealtime plays a fleet in real time to nodes and routers. With c.Baseline, runs of both
// programs are interleaved. If rows fail, the report has the others.
func MeasureRealtime(ctx context.Context, c PeerConfig) (*Report, error) {
	other := ""
	if c.Baseline != nil {
		other = armRelease
	}
	rows := realtimeRows(other)
	if err := checkRowNames(c.Only, rows, func(r peerRow) string { return r.Name }); err != nil {
		return nil, err
	}
	return c.measure(ctx, "realtime", slices.DeleteFunc(rows, func(r peerRow) bool { return len(c.Only) > 0 && !slices.Contains(c.Only, r.Name) }))
}

// inTurn returns a repetition that measures one arm after the other.
func inTurn(measure func(ctx context.Context, arm string) (map[string]float64, error)) peerRepetition {
	return func(ctx context.Context, arms []string) (map[string]float64, error) {
		all := map[string]float64{}
		for _, arm := range arms {
			figures, err := measure(ctx, arm)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", arm, err)
			}
			for key, v := range figures {
				all[arm+"."+key] = v
			}
		}
		return all, nil
	}
}
