package search

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Searcher reads the index of the whole cluster. It is not safe for concurrent use: all
// fields belong to the querying goroutine. A request has three steps:
//
//	Begin
//	any number of reads; after each, Pin returns the map index for resolving its slots
//	Completeness
type Searcher struct {
	*request
	s       *Search
	reader  indexer.Reader // reads the local trees
	scratch *scratch
	local   readResponse // the merged result
	remote  readResponse // the latest response that is to be merged into local
	further *Searcher    // see companion; may be nil

	// State of the current read.
	req           readRequest
	pending       shard.StripeSet // stripes without a response
	readLocally   shard.StripeSet // stripes that the local trees have served
	pin           uint64          // lowest map index among the first responses for each stripe
	unread        indexer.SlotSet // slots in served stripes that no owner has been able to read
	unreadStripes shard.StripeSet // stripes to request again for those slots
	paused        bool            // a slow handover has marked it
	owners        int             // local reads and RPCs so far
	next          indexer.SlotSet // scratch space
	supplied      indexer.SlotSet // likewise
	calls         []call          // reused as remoteRead.calls
	encoded       []byte          // reused buffer for the encoded request
	replies       chan reply      // reused; set to nil if a cancelled RPC may still send to it
	failures      []failure       // why owners did not supply stripes
	hints         topHints
	hashes        sequenceHashes // of req.query, for tops
	rpcs          remoteRead     // in progress between start and finish, if its Searcher is set
}

// request is the state that the reads of one request share. Begin resets it, apart from onWait.
type request struct {
	onWait     func() // see OnWait; may be nil
	ctx        context.Context
	uncounted  bool      // see indexer.WithUncounted
	deadline   time.Time // zero until the first remote read
	shortfall  shortfall
	readFrom   []string // the nodes whose replicas have been read
	mostOwners int      // the most owners that any one read has used
	topsUsed   int      // responses that were taken from tops
	waiting    int32    // its reads that count in Search.remoteReads
	lowestPin  uint64   // of the reads since ScoreSets began
}

// NewSearcher returns a Searcher, which the caller must close.
func (s *Search) NewSearcher() *Searcher {
	return &Searcher{request: new(request), s: s, reader: s.deps.Index.NewReader(), scratch: new(scratch)}
}

// Close releases the Searcher's index reader.
func (x *Searcher) Close() { x.reader.Close() }

// OnWait sets a function that the querying goroutine calls before a read goes to other nodes.
func (x *Searcher) OnWait(fn func()) { x.onWait = fn }

// Begin starts a request. All reads until Completeness share one deadline.
func (x *Searcher) Begin(ctx context.Context) {
	x.ctx = ctx
	x.uncounted = indexer.Uncounted(ctx)
	x.deadline = time.Time{}
	x.shortfall.reset()
	x.mostOwners = 0
	x.topsUsed = 0
	x.readFrom = x.readFrom[:0]
}

// ReadFrom reports whether the request has used a node's replicas.
func (x *Searcher) ReadFrom(node string) bool { return slices.Contains(x.readFrom, node) }

// Pin returns the map index of the last read. This node's view is at or above it. To resolve a slot in
// the result, take a view after the read. Credit the slot's incarnation in that view only if it began
// at or before the pin.
func (x *Searcher) Pin() uint64 { return x.pin }

// Explain is that of indexer.Reader, for the whole cluster.
func (x *Searcher) Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	x.req.kind = kindExplain
	x.req.query = q
	x.req.slot = slot
	x.execute()
	for i := range q.Locals {
		var state indexer.BlockState
		if i < len(x.local.states) {
			state = x.local.states[i]
		}
		dst = append(dst, state)
	}
	return dst
}

// AppendPath is that of indexer.Reader, for the whole cluster.
func (x *Searcher) AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64 {
	x.req.kind = kindPath
	x.req.before = q.Before
	x.req.query = indexer.Query{Group: q.Group, Partition: q.Partition, Anchor: q.Anchor, Locals: q.Sequence}
	x.execute()
	return append(dst, x.local.path...)
}

// execute runs x.req and leaves the result in x.local, without the ranks that are catching up.
func (x *Searcher) execute() {
	x.start()
	x.finish()
}

// start reads the stripes that this node serves and the tops that it follows, and requests the rest from other owners.
func (x *Searcher) start() {
	x.shortfall.addPaused(x)
	x.pending = shard.AllStripes
	x.readLocally = 0
	x.unreadStripes = 0
	x.pin = 0
	x.owners = 0
	x.failures = x.failures[:0]
	x.unread.Reset()
	x.local.empty()
	x.req.index = 0
	x.readLocal()
	x.hints = topHints{}
	if x.pending != 0 {
		x.readTops()
	}
	if x.wanted() != 0 {
		x.startRemote()
	}
}

// finish waits for the owners that start has asked, and completes x.local.
func (x *Searcher) finish() {
	if x.rpcs.x != nil {
		x.rpcs.wait()
	}
	x.mostOwners = max(x.mostOwners, x.owners)
	x.lowestPin = min(x.lowestPin, x.pin)
	x.next.Reset()
	x.shortfall.addCatchingUp(x, x.s.deps.View(), &x.next)
	x.leaveOut(&x.local, x.next)
}

// readLocal reads the wanted stripes of which this node is a ready owner. This node's view is at or
// above the pin, because remoteRead.take waits for it.
func (x *Searcher) readLocal() {
	s := x.s
	a := &x.remote
	if x.pending == shard.AllStripes {
		a = &x.local
	}
	x.req.except = ^x.wanted() | x.readLocally
	s.read(x.reader, x.scratch, &x.req, a)
	if a.status != statusOK {
		a.empty()
		return
	}
	x.counters().local.Add(1)
	x.owners++
	x.readLocally |= ^a.except
	x.merge(s.cfg.Name, a)
}

// empty clears a response's results and keeps the capacity of its slices.
func (a *readResponse) empty() {
	a.scores.Reset()
	a.states = a.states[:0]
	a.path = a.path[:0]
	a.unreadable.Reset()
}

// ScoreSets replaces each result in out by that of the read at the same index, with its selection applied. The owners
// compute the final scores, and all reads share one round. Pin then returns the lowest of their map indexes.
func (x *Searcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	x.lowestPin = math.MaxUint64
	x.scoreTogether(reads, out)
	x.pin = min(x.lowestPin, x.s.deps.View().Index)
}

// scoreTogether sends the RPCs of all reads before it waits for any.
func (x *Searcher) scoreTogether(reads []indexer.Read, out []indexer.Sets) {
	if len(reads) == 0 {
		return
	}
	if len(reads[0].Locals) == 0 {
		out[0].Reset()
		out[0].Details = reads[0].Details
		x.scoreTogether(reads[1:], out[1:])
		return
	}
	x.req.setScore(&reads[0])
	x.start()
	if len(reads) > 1 {
		x.companion().scoreTogether(reads[1:], out[1:])
	}
	x.finish()
	out[0], x.local.scores = x.local.scores, out[0]
	out[0].Details = reads[0].Details
	x.req.selection = indexer.Selection{}
	x.scratch.selector.ApplyToSets(&reads[0].Selection, &out[0])
}

// companion returns the Searcher for a further read in the same round. It shares the request and the local reader.
func (x *Searcher) companion() *Searcher {
	if x.further == nil {
		x.further = &Searcher{s: x.s, reader: x.reader, scratch: x.scratch, request: x.request}
	}
	return x.further
}

func (q *readRequest) setScore(r *indexer.Read) {
	q.kind = kindScore
	q.query = r.Query
	q.sequence = r.Sequence
	q.traits = r.Traits
	q.details = r.Details
	q.selection = sendable(&r.Selection)
}

// score serves a kindScore request from the local trees, without its selection.
func (s *scratch) score(r indexer.Reader, q *readRequest, out *indexer.Sets) {
	s.scorer.ScoreSets(r, &indexer.Read{Query: q.query, Sequence: q.sequence, Traits: q.traits, Details: q.details}, out)
}

// sendable returns a selection, or none if it exceeds the limit on rows in a request.
func sendable(sel *indexer.Selection) indexer.Selection {
	if len(sel.Slots)+len(sel.Except) > catalog.MaxSlots {
		return indexer.Selection{}
	}
	return *sel
}

// selectRows applies the selection at an owner. It first removes unreadable slots, because their rows
// are invalid and must not displace others.
func (s *scratch) selectRows(sel *indexer.Selection, a *readResponse) {
	if sel.TopK == 0 && len(sel.Slots) == 0 {
		return
	}
	a.scores.Remove(a.unreadable)
	s.selector.ApplyToSets(sel, &a.scores)
}
