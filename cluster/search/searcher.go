package search

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Searcher is a handle for one querying goroutine at a time. It is an indexer.Reader of
// the whole cluster:
//
//	Begin
//	any questions; after each, Pin says by which map index its slots are to be read
//	Completeness
type Searcher struct {
	s       *Search
	reader  indexer.Reader
	scratch *scratch
	local   answer // of this node
	remote  answer // of the last call
	onWait  func() // nil = none

	// The request.
	ctx        context.Context
	deadline   time.Time
	lacks      lacks
	mostOwners int // asked for one question

	// The question under way.
	question    question
	pending     shard.StripeSet // stripes without an answer
	readLocally shard.StripeSet // stripes that this node has answered for
	pin         uint64          // lowest map index of the first answers for the stripes
	open        slotSet         // slots of answered stripes that no owner could read yet
	openStripes shard.StripeSet // where to ask for them
	owners      int             // asked so far
	next        slotSet         // memory
	seen        bitSet          // memory
	calls       []call          // memory
	request     []byte          // memory
	replies     chan reply      // memory; nil once a cancelled call may still send to it
	failures    []failure
}

// NewSearcher returns a handle; Close gives it back.
func (s *Search) NewSearcher() *Searcher {
	return &Searcher{s: s, reader: s.deps.Index.NewReader(), scratch: newScratch()}
}

// Close gives the handle back.
func (x *Searcher) Close() { x.reader.Close() }

// OnWait sets a function that the querying goroutine calls before a question goes to other nodes.
func (x *Searcher) OnWait(fn func()) { x.onWait = fn }

// Begin starts a request. All questions until Completeness share its deadline.
func (x *Searcher) Begin(ctx context.Context) {
	x.ctx, x.deadline = ctx, time.Time{}
	x.lacks.reset()
	x.mostOwners = 0
}

// Pin returns the map index under which the last question was answered. The node's view
// is at or above it. A slot of the answer belongs to the life that has it in a view taken
// since, if that life began at or before the pin; else to nobody.
func (x *Searcher) Pin() uint64 { return x.pin }

// Match implements indexer.Reader for the whole cluster.
func (x *Searcher) Match(q indexer.Query, out *indexer.Scores) {
	x.question.kind, x.question.query = kindMatch, q
	x.local.scores = *out
	x.ask()
	*out, x.local.scores = x.local.scores, indexer.Scores{}
}

// Explain implements indexer.Reader for the whole cluster.
func (x *Searcher) Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	x.question.kind, x.question.query, x.question.slot = kindExplain, q, slot
	x.ask()
	for i := range q.Locals {
		var state indexer.BlockState
		if i < len(x.local.states) {
			state = x.local.states[i]
		}
		dst = append(dst, state)
	}
	return dst
}

// AppendPath implements indexer.SequenceReader for the whole cluster.
func (x *Searcher) AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64 {
	x.question.kind, x.question.before = kindPath, q.Before
	x.question.query = indexer.Query{Group: q.Group, Partition: q.Partition, Anchor: q.Anchor, Locals: q.Sequence}
	x.ask()
	return append(dst, x.local.path...)
}

// Prefixes appends the prefix of every row's slot; a row's depth is how far its tier walk
// gets, as far as that is known.
func (x *Searcher) Prefixes(q indexer.Query, rows []indexer.Row, dst []indexer.Prefix) []indexer.Prefix {
	x.question.kind, x.question.query, x.question.rows = kindPrefix, q, rows
	x.ask()
	for i := range rows {
		var p indexer.Prefix
		if i < len(x.local.prefixes) {
			p = x.local.prefixes[i]
		}
		dst = append(dst, p)
	}
	x.question.rows = nil
	return dst
}

// ask answers x.question into x.local: by the trees of this node when it is a ready
// owner, and by others for what is left.
func (x *Searcher) ask() {
	x.lacks.paused(x)
	x.collect()
	x.next.reset()
	if x.lacks.filling(x, x.s.deps.View(), &x.next); len(x.next.list) > 0 {
		x.leaveOut(&x.local, &x.next)
	}
}

func (x *Searcher) collect() {
	x.pending, x.readLocally, x.openStripes = shard.AllStripes, 0, 0
	x.pin, x.owners, x.failures = 0, 0, x.failures[:0]
	x.open.reset()
	x.local.empty()
	x.question.index = 0
	if x.readHere(); x.wanted() != 0 {
		x.askOthers()
	}
	x.mostOwners = max(x.mostOwners, x.owners)
}

// readHere answers from the trees of this node for the wanted stripes of which it is a ready
// owner. This node's map is at or above the pin: see fan.take.
func (x *Searcher) readHere() {
	s, a := x.s, &x.remote
	if x.pending == shard.AllStripes {
		a = &x.local
	}
	x.question.except = ^x.wanted() | x.readLocally
	s.read(x.reader, x.scratch, &x.question, a)
	if a.status != statusOK {
		a.empty()
		return
	}
	s.count.local.Add(1)
	x.owners++
	x.readLocally |= ^a.except
	x.merge(s.cfg.Name, a)
}

// empty leaves nothing of an answer.
func (a *answer) empty() {
	a.scores.Rows, a.scores.Tiers = a.scores.Rows[:0], a.scores.Tiers[:0]
	a.states, a.path, a.prefixes, a.unreadable = a.states[:0], a.path[:0], a.prefixes[:0], a.unreadable[:0]
}
