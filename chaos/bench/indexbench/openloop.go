package indexbench

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// replay plays an op list in an open loop: every operation is issued at its deadline, whether or not
// earlier ones have finished.
//
//	issuer (last core)             ingest (first core)        lane (a core before the last)
//	sleeps and spins to the   -->  translates event,     -->  applies frames
//	deadline, runs queries         writes frames,
//	itself, hands over events      watches them applied
//
// The queue between issuer and ingest is the schedule itself, so that it cannot
// overflow. Latencies count from the deadline.
type replay struct {
	tape     *Tape
	clock    meter.TickClock
	window   int64 // ns
	schedule []scheduled
	events   int
	index    *tree.Index
	arm      *indexArm // its translators only

	origin uint64        // tick of deadline 0
	issued atomic.Uint64 // schedule entries that the issuer has finished

	// Written only by the issuer.
	lag, service, query *hdrhistogram.Histogram // ns
	issueEnd            uint64                  // tick
	issuerCPU           time.Duration
	depthAtStop         int

	// Written by the ingest thread, except where noted.
	accepted  []uint64                // tick, by entry; written by the issuer before issued
	update    *hdrhistogram.Histogram // ns from the deadline until applied
	apply     *hdrhistogram.Histogram // ns from accepted until applied
	handled   atomic.Uint64           // schedule entries that the ingest thread has finished
	drained   uint64                  // tick
	processed time.Duration           // process CPU time of the whole replay; written by run
}

// scheduled is one operation and its time.
type scheduled struct {
	deadline int64 // ns after the start
	op       uint32
	query    bool
}

func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, int64(10*time.Minute), 3) }

// newReplay makes the schedule and opens the index. Each worker's operations are
// shifted to 0 and stretched so that the last lands at the end of the window.
func newReplay(tape *Tape, window int64, clock meter.TickClock) *replay {
	p := &replay{
		tape: tape, clock: clock, window: window,
		lag: newHistogram(), service: newHistogram(), query: newHistogram(),
		update: newHistogram(), apply: newHistogram(),
	}
	p.makeSchedule()
	p.accepted = make([]uint64, len(p.schedule))
	p.arm = newIndexArm(tape.Workers())
	cfg := tree.Config{Lanes: max(1, runtime.NumCPU()-2)}
	if cpus := meter.AllowedCPUs(); len(cpus) > 1 {
		// One lane shares the core of the ingest thread where there are only two.
		cfg.CPUs = cpus[min(1, len(cpus)-2) : len(cpus)-1]
		cfg.Lanes = len(cfg.CPUs)
	}
	p.index = bench.Must(tree.Open(cfg))
	return p
}

func (p *replay) makeSchedule() {
	type span struct{ first, last uint64 }
	spans := make([]span, p.tape.Workers())
	for w := range spans {
		spans[w].first = ^uint64(0)
	}
	for op := range p.tape.all {
		s, at := &spans[op.Worker], p.tape.times[op.Request]
		s.first, s.last = min(s.first, at), max(s.last, at)
	}
	for op := range p.tape.all {
		s := spans[op.Worker]
		deadline := float64(p.window)
		if s.last > s.first {
			deadline *= float64(p.tape.times[op.Request]-s.first) / float64(s.last-s.first)
		}
		query := op.Kind == oplist.Query
		if !query {
			p.events++
		}
		p.schedule = append(p.schedule, scheduled{int64(deadline), uint32(len(p.schedule)), query})
	}
	// Queries before writes at equal deadlines, then by worker; the sort is stable, so
	// a worker's own order stays.
	slices.SortStableFunc(p.schedule, func(a, b scheduled) int {
		return cmp.Or(cmp.Compare(a.deadline, b.deadline), cmp.Compare(number(b.query), number(a.query)), cmp.Compare(p.worker(a), p.worker(b)))
	})
}

func (p *replay) worker(s scheduled) uint32 { return uint32(p.tape.ops[tapeOp*int(s.op)] >> 32) }

// ns returns the nanoseconds from tick a to tick b, or 0 if b is not later.
func (p *replay) ns(a, b uint64) int64 {
	if b <= a {
		return 0
	}
	return int64(float64(b-a) * p.clock.NsPerTick)
}

// number returns 1 for true.
func number(v bool) float64 {
	if v {
		return 1
	}
	return 0
}

// tickOf returns the deadline of an entry of the schedule.
func (p *replay) tickOf(entry int) uint64 {
	return p.origin + uint64(float64(p.schedule[entry].deadline)/p.clock.NsPerTick)
}

// run plays the schedule and returns when the last event is applied.
func (p *replay) run(b *bencher) {
	cpu := meter.ProcessCPU()
	p.origin = meter.Ticks() + uint64(2e6/p.clock.NsPerTick) // 2 ms for both threads to start
	awaitIngest := b.pinned(0, func() { p.ingest(b) })
	b.pinned(runtime.NumCPU()-1, func() { p.issue(b) })()
	awaitIngest()
	p.processed = meter.ProcessCPU() - cpu
}

// issue walks the schedule.
func (p *replay) issue(ctx context.Context) {
	reader := p.index.NewReader()
	defer reader.Close()
	cpu := meter.ThreadCPU()
	var scores lookup
	var op oplist.Op
	for i := range p.schedule {
		s := &p.schedule[i]
		deadline := p.tickOf(i)
		now := p.awaitTick(deadline)
		_ = p.lag.RecordValue(p.ns(deadline, now)) // within range by construction
		if s.query {
			if p.tape.At(int(s.op), &op); len(op.Contents) > 0 {
				scores.match(reader, queryOf(op.Contents))
			}
			end := meter.Ticks()
			_ = p.service.RecordValue(p.ns(now, end))
			_ = p.query.RecordValue(p.ns(deadline, end))
		} else {
			p.accepted[i] = now
		}
		p.issued.Store(uint64(i + 1))
		if i&1023 == 0 {
			bench.Check(ctx.Err())
		}
	}
	p.issueEnd = meter.Ticks()
	p.depthAtStop = len(p.schedule) - int(p.handled.Load())
	p.issuerCPU = meter.ThreadCPU() - cpu
}

// awaitTick sleeps until shortly before the deadline and then spins. It returns the current tick.
func (p *replay) awaitTick(deadline uint64) uint64 {
	const spin = 100_000 // ns
	for {
		now := meter.Ticks()
		if now >= deadline {
			return now
		}
		if left := p.ns(now, deadline); left > 2*spin {
			meter.Nap(time.Duration(left - spin))
		}
	}
}

// flight is an event whose frames have been written.
type flight struct {
	entry  int
	frames uint64 // the event is applied once Writer.Applied reaches this
}

// ingest translates events as they are issued, and records when the lane has applied them.
func (p *replay) ingest(ctx context.Context) {
	writer := p.index.NewWriter()
	defer writer.Close()
	p.arm.apply = writer.Write
	var flights []flight
	var op oplist.Op
	settle := func() {
		applied := writer.Applied()
		n := 0
		for n < len(flights) && flights[n].frames <= applied {
			n++
		}
		if n == 0 {
			return
		}
		now := meter.Ticks()
		for _, f := range flights[:n] {
			_ = p.update.RecordValue(p.ns(p.tickOf(f.entry), now)) // within range by construction
			_ = p.apply.RecordValue(p.ns(p.accepted[f.entry], now))
		}
		flights = flights[:copy(flights, flights[n:])]
	}
	for i := 0; i < len(p.schedule) || len(flights) > 0; {
		if i == int(p.issued.Load()) {
			settle()
			bench.Check(ctx.Err())
			p.sleepUntilNext(i, len(flights) > 0)
			continue
		}
		if s := p.schedule[i]; !s.query {
			p.tape.At(int(s.op), &op)
			p.arm.play(&op)
			flights = append(flights, flight{i, writer.Written()})
			if len(flights)%16 == 0 {
				settle()
			}
		}
		i++
		p.handled.Store(uint64(i))
	}
	p.drained = meter.Ticks()
}

// sleepUntilNext sleeps until entry i is due, or only briefly while events are in flight. It never
// spins, because the lane may share this core.
func (p *replay) sleepUntilNext(i int, watching bool) {
	delay := int64(20_000)
	if i < len(p.schedule) && !watching {
		delay = max(delay, min(p.ns(meter.Ticks(), p.tickOf(i)), int64(10*time.Millisecond)))
	}
	meter.Nap(time.Duration(delay))
}

// report sets the figures. A replay is valid if the issuer finished within 1% of the window. It kept
// up if all events were also applied within 10%.
func (p *replay) report(b *bencher) {
	total := p.ns(p.origin, p.drained)
	issueTime := p.ns(p.origin, p.issueEnd)
	ops := float64(p.tape.BlockOps())
	valid := float64(issueTime) <= 1.01*float64(p.window)
	kept := valid && float64(total) <= 1.10*float64(p.window)
	// Latencies count only if no backlog remained at the end. The number of updates in flight does not
	// show a backlog, because all workers' last updates are due at once.
	headline := valid && float64(total) <= 1.001*float64(p.window) && float64(total-issueTime) <= 0.001*float64(p.window)
	b.set("valid", number(valid))
	b.set("kept", number(kept))
	b.set("headline", number(headline))
	b.set("offered", ops/float64(p.window)*1e9)
	b.set("issued", ops/float64(issueTime)*1e9)
	b.set("achieved", ops/float64(total)*1e9)
	b.set("drain", float64(max(0, total-issueTime)))
	b.set("depth", float64(p.depthAtStop))
	for _, h := range []struct {
		key string
		h   *hdrhistogram.Histogram
	}{{"lag", p.lag}, {"service", p.service}, {"query", p.query}, {"update", p.update}, {"apply", p.apply}} {
		b.set(h.key+".p50", float64(h.h.ValueAtQuantile(50)))
		b.set(h.key+".p99", float64(h.h.ValueAtQuantile(99)))
		b.set(h.key+".p999", float64(h.h.ValueAtQuantile(99.9)))
	}
	// The index's CPU time includes the issuer's queries, but not its spinning.
	queryTime := time.Duration(p.service.Mean() * float64(p.service.TotalCount()))
	b.set("cpu", float64(p.processed-p.issuerCPU+queryTime)/ops)
}

// check compares query results with those of an index that applied the same events sequentially, and closes both.
// Everything that was issued must be in the index.
func (p *replay) check() {
	const checkedQueries = 2000
	a := newIndexArm(p.tape.Workers())
	for op := range p.tape.all {
		a.play(op)
	}
	reader, queries := p.index.NewReader(), p.tape.shuffledPrompts()
	var scores lookup
	for _, q := range queries[:min(checkedQueries, len(queries))] {
		a.query(q)
		scores.match(reader, queryOf(q))
		if got, want := bySlot(scores.Rows), bySlot(a.rows()); !slices.Equal(got, want) {
			wrong("a replayed index answers with %d workers, one that got the events in turn with %d", len(got), len(want))
		}
	}
	reader.Close()
	a.close()
	s := p.index.Stats()
	p.tape.checkHeld(s.Held[indexer.Device], s.Faults)
	if int(p.update.TotalCount()) != p.events || int(p.service.TotalCount()) != p.tape.Queries() {
		wrong("%d of %d updates were seen applied, and %d of %d queries", p.update.TotalCount(), p.events, p.service.TotalCount(), p.tape.Queries())
	}
	p.arm.release()
	bench.Check(p.index.Close())
}

func bySlot(rows []reference.Row) []reference.Row {
	slices.SortFunc(rows, func(a, b reference.Row) int { return cmp.Compare(a.Slot, b.Slot) })
	return rows
}
