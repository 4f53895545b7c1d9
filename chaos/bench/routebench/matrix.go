package routebench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/chaos/bench"
)

// Setup is the number of router replicas and what happens to them.
type Setup string

// The set-ups.
const (
	One     Setup = "one"
	Four    Setup = "four"
	Restart Setup = "restart" // four, replaced after half of the requests
)

func (s Setup) replicas() int {
	if s == One {
		return 1
	}
	return 4
}

func (p Policy) inProcess() bool { return p == RoundRobin || p == TrueCaches }
func (p Policy) ours() bool      { return p == Proxy || p == Envoy }
func (p Policy) rival() bool     { return !p.inProcess() && !p.ours() }

// Matrix describes a comparison: every policy on every workload, in every set-up, at every speed.
type Matrix struct {
	Programs
	Workloads []Workload
	Setups    []Setup
	Policies  []Policy
	Speeds    []float64 // upper bounds, in trace seconds per second; 0 = none
	Repeats   int       // at least 1
	Parallel  int       // replays at a time
	Engines   int
	Capacity  int // blocks per engine
	Log       *slog.Logger
}

// Row is one case of a Matrix, with its repeats pooled.
type Row struct {
	Workload string
	Setup    Setup
	MaxSpeed float64
	Result
}

func (r Row) group() string {
	if r.MaxSpeed == 0 {
		return fmt.Sprintf("%s, %s", r.Workload, r.Setup)
	}
	return fmt.Sprintf("%s, %s, at most %gx", r.Workload, r.Setup, r.MaxSpeed)
}

// Compare runs the replays, each on new engines and routers. After a failure it returns the rows
// that succeeded, and the errors of the others.
func Compare(ctx context.Context, m Matrix) (Comparison, error) {
	if slices.ContainsFunc(m.Policies, Policy.rival) {
		if err := bench.OnlyLoopback("the other routers", "bench-routers"); err != nil {
			return nil, err
		}
	}
	rows := m.rows()
	var mu sync.Mutex
	var failed error
	succeeded, replays := make([][]Result, len(rows)), m.Repeats*len(rows)
	interrupted := bench.Run(ctx, func(s *bench.Scenario) {
		s.Each(replays, m.Parallel, func(n int) { // the repeats are interleaved, so that a slow spell of the machine affects every router
			i := n % len(rows)
			row := rows[i]
			m.Log.Info("replaying", "case", row.group(), "router", row.Policy, "number", n+1, "of", replays)
			err := replay(s, m.replayer(&row))
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed = errors.Join(failed, fmt.Errorf("%s, %s: %w", row.group(), row.Policy, err))
			} else {
				succeeded[i] = append(succeeded[i], row.Result)
			}
		})
	})
	var done Comparison
	for i, row := range rows {
		if succeeded[i] != nil {
			row.Result = pool(succeeded[i])
			done = append(done, row)
		}
	}
	return done, cmp.Or(interrupted, failed)
}

func (m Matrix) replayer(row *Row) *replayer {
	w := m.Workloads[slices.IndexFunc(m.Workloads, func(w Workload) bool { return w.Name == row.Workload })]
	r := &replayer{cfg: Config{m.Programs, w.Trace, m.Engines, m.Capacity, m.Log}, result: &row.Result, setup: row.Setup, speed: row.MaxSpeed}
	if !row.Policy.inProcess() {
		r.wire = text
	}
	return r
}

func (m Matrix) rows() (rows []Row) {
	for _, speed := range m.Speeds {
		for _, w := range m.Workloads {
			for _, setup := range m.Setups {
				for _, policy := range m.Policies {
					if policy == SMGSticky && setup == One && slices.Contains(m.Policies, SMG) {
						continue // the same as SMG
					}
					rows = append(rows, Row{w.Name, setup, speed, Result{Policy: policy}})
				}
			}
		}
	}
	return rows
}
