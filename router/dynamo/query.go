package dynamo

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// These numbers of blocks keep a query within a node's limit for a request body, in each encoding.
const (
	maxJSONBlocks   = 1 << 18
	maxPackedBlocks = 1_048_000
)

// queryMemory is reused from query to query.
type queryMemory struct {
	plane.Scores
	hashes []uint64
	names  []plane.Rank // see withoutTooHigh
}

// withoutTooHigh returns a table's names, with nil for the ranks whose scores may be too high. Dynamo's response
// cannot mark them. Scores stay where routing would otherwise have none: under a doubt that belongs to the model, and
// if no rank would be left. The result is valid until the next call.
func (m *queryMemory) withoutTooHigh(names []plane.Rank, doubts []api.RankDoubt) []plane.Rank {
	if !slices.ContainsFunc(doubts, omits) {
		return names
	}
	m.names = append(m.names[:0], names...)
	for _, d := range doubts {
		if !omits(d) {
			continue
		}
		for i := range names {
			if d.Has(i) {
				m.names[i] = nil
			}
		}
	}
	if !slices.ContainsFunc(m.names, func(name plane.Rank) bool { return name != nil }) {
		return names
	}
	return m.names
}

// modelDoubt reaches the workers of a model one by one, with their first events.
var modelDoubt = catalog.DoubtUntrackedGroup.String()

func omits(d api.RankDoubt) bool { return d.TooHigh && d.Reason != modelDoubt }

// query appends the response to a request. After any failure that response has no scores, because an error would
// fail the user's request.
func (q *QueryServer) query(dst []byte, r plane.Request) []byte {
	began, scores := time.Now(), q.scores.Get().(*queryMemory)
	if len(r.Body) <= plane.MaxPooledBytes {
		defer q.scores.Put(scores)
	}
	scores.Reset()
	if !q.score(scores, r) {
		q.counts.unscored.Add(1)
	}
	q.counts.queries.Add(1)
	q.counts.micros.Add(uint64(time.Since(began).Microseconds()))
	return scores.Append(dst)
}

// score reports whether the index has responded.
func (q *QueryServer) score(scores *queryMemory, r plane.Request) bool {
	bytes := 3 * int64(len(r.Body)) // the frame, its hashes and the query to the nodes
	if !q.memory.Enter(bytes) {
		q.faults.note(faultQuery, "a query of %d bytes got no scores, because others use the memory for requests; raise the memory budget", len(r.Body))
		return false
	}
	defer q.memory.Leave(bytes)
	asked, err := plane.ParseQuery(r, scores.hashes)
	scores.hashes = asked.Hashes
	if err != nil {
		q.faults.note(faultRequest, "a query is unreadable: %v; kvcluster needs Dynamo 1.4 or later", err)
		return false
	}
	if len(asked.Hashes) == 0 {
		return true
	}
	fleet, g := q.fleet.Load(), indexGroup{strings.TrimPrefix(r.Path, pathPrefix), asked.Model}
	g.model = cmp.Or(fleet.models[g], g.model)
	blockSize := uint64(cmp.Or((*q.blockSizes.Load())[g], fleet.indexed[g]))
	if blockSize == 0 {
		q.faults.note(faultQuery, "model %.80q of %.80q is queried, but none of its workers publishes KV events; %s", g.model, g.group, eventsRemedy)
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*q.cfg.QueryTimeout)
	defer cancel()
	found, err := q.queryNodes(ctx, client.Query{Model: g.model, Group: g.group, Hashes: asked.Hashes, Uncounted: isTest(r)}, blockSize)
	if err != nil {
		if errors.Is(err, client.ErrOverloaded) {
			q.faults.note(faultQuery, "a query got no scores, because the nodes get too many; give them more CPU, or add nodes")
		} else if !errors.Is(err, client.ErrNotFound) { // the registration is under way, or is a fault of its own
			q.faults.note(faultQuery, "a query got no scores: %v; check the nodes, or raise --index-timeout", err)
		}
		return false
	}
	if found.Partial || found.Stale {
		q.counts.partial.Add(1)
	}
	names := scores.withoutTooHigh(q.namesOf(g, found.Table), found.Doubts)
	for i, run := range found.Runs {
		var external uint64
		if found.External != nil {
			external = found.External[i]
		}
		blocks := [...]uint32{uint32(run.GPU / blockSize), uint32((run.CPU - run.GPU) / blockSize), uint32((run.Disk - run.CPU - external) / blockSize), uint32(external / blockSize)}
		if asked.DeviceOnly {
			clear(blocks[1:])
		}
		scores.Add(names[run.First:run.End], blocks)
	}
	return true
}

// queryNodes sends the rest of a very long prompt only if a rank holds all of its beginning. If that fails, the
// scores of the beginning count as partial.
func (q *QueryServer) queryNodes(ctx context.Context, query client.Query, blockSize uint64) (*api.RankScores, error) {
	hashes := query.Hashes
	query.Hashes = hashes[:min(len(hashes), maxJSONBlocks)]
	query.ExternalApart = true
	found, err := q.cfg.Queries.QueryRanks(ctx, query)
	holdsAll := func(run api.Run) bool { return run.Disk >= maxJSONBlocks*blockSize }
	if err != nil || len(hashes) <= maxJSONBlocks || !slices.ContainsFunc(found.Runs, holdsAll) {
		return found, err
	}
	query.Hashes = hashes[:min(len(hashes), maxPackedBlocks)]
	query.Uncounted = true // its beginning has counted
	whole, err := q.cfg.Queries.QueryRanks(ctx, query)
	if err != nil {
		found.Partial = true
		return found, nil
	}
	return whole, nil
}

// rankNames holds the encoded names of a table's ranks. A worker that is not Dynamo's has none.
type rankNames struct {
	table *api.RankTable
	names []plane.Rank
}

func (q *QueryServer) namesOf(g indexGroup, table *api.RankTable) []plane.Rank {
	if cached, ok := q.names.Load(g); ok && cached.(*rankNames).table == table {
		return cached.(*rankNames).names
	}
	names := make([]plane.Rank, len(table.Ranks))
	for i, r := range table.Ranks {
		if id, ok := catalog.DynamoWorkerID(string(r.Instance)); ok {
			names[i] = plane.NewRank(id, r.Rank)
		}
	}
	indexed := q.fleet.Load().indexed
	for other := range q.names.Range { // each rollout brings a new routing group
		if indexed[other.(indexGroup)] == 0 {
			q.names.Delete(other)
		}
	}
	q.names.Store(g, &rankNames{table, names})
	return names
}
