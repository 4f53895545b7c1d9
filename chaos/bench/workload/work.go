package workload

import (
	"context"

	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
)

const (
	// Model is the model name of all engines and queries.
	Model = pacedfleet.Model
	// TopK is the top_k of queries that request only the best workers.
	TopK = 8
	// maxQueries limits the queries, whose prompts are spread evenly over the trace.
	maxQueries = 2000
)

// Config describes the work that New records.
type Config struct {
	Trace     string // file of requests; empty = generated
	Blocks    int    // approximate number of blocks to store
	Workers   int    // mock engines
	BlockSize int    // tokens
	Capacity  int    // blocks in each engine's cache
}

// Work is a tape and its queries. All cluster sizes and repetitions share it.
type Work struct {
	Queries []Query
	Engines *Tape
}

// New records what mock engines publish for a trace, and computes the expected scores.
func New(ctx context.Context, c Config) *Work {
	t, events := traceOf(c), make(Events, c.Workers)
	tape := recordEngines(ctx, c, t, events)
	step := max(1, (len(t.Requests)+maxQueries-1)/maxQueries)
	var prompts [][]uint32
	for i := 0; i < len(t.Requests); i += step {
		prompts = append(prompts, t.AppendTokens(nil, i))
	}
	return &Work{Queries: events.Queries(prompts, tape.Engines), Engines: tape}
}
