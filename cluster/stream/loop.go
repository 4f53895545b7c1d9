package stream

import (
	"log/slog"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// loop is one goroutine with its sockets, writer and sources. Other goroutines may read the fields m to log, which are
// constant once Manager.Run has set w, and may use behind, lagging and the atomic fields of lag. All other fields, and
// the sources that they refer to, belong to the loop goroutine.
type loop struct {
	m        *Manager           // the owner of this loop
	cfg      *Config            // points to Manager.cfg
	index    int                // in Manager.loops
	tl       transport.Loop     // runs the goroutine, its sockets and its timers
	w        sink.Writer        // receives the frames of all slots of this loop
	dec      Decoder            // decodes the batches of vLLM and SGLang
	engines  streamKind         // see kindOf
	dynamo   dynamoLoop         // see kindOf
	batches  []rawBatch         // reused for the batches of one message
	log      *slog.Logger       // has the loop index as an attribute
	rnd      *rand.Rand         // for jitter
	sources  map[uint64]*source // by ID; excludes sources on standby for a handover
	schedule schedule           // schedules the sources' ticks
	rounds   handoverRounds
	watched  map[*source]bool  // sources that poll visits; see watch
	pollDue  time.Time         // time of the next poll; zero = none is scheduled
	attempts uint64            // ID of the latest proposal attempt
	bound    map[string]*bound // listening sockets, by endpoint
	purges   []*purge          // retired slots whose Purged command has not succeeded yet
	buffers  bufferLimit       // memory limit of all backlogs
	replays  replayQueue       // admission of replays
	loader   dumpLoader
	intake   *intakeLoop       // admission of late streams
	lag      diagnose.LagMeter // lag histogram
	lagTick  bool              // settleLag is scheduled
	tickDue  time.Time         // time of the next tick
	probes   int               // probes and checks begun in this tick
	adopted  time.Time         // when the latest adoption got its response
	stalled  bool              // the latest tick was late, so timeouts ignore the time before it
	slow     slowResponse      // see replay.excused
	out      ingest.Output     // the slots' path to w; after its first error, all sources are Failed
	// flush sends the messages that the writer has batched.
	flush       func()
	flushPosted bool               // flushBatch has been posted and has not run yet
	trimmed     time.Time          // when loop 0 last trimmed the translators' memory
	scratch     ingest.Scratch     // buffers for translating events
	healing     ingest.HealLoop    // shared by the loop's slots
	decoding    *slot              // slot of the payload that is being decoded; nil = unknown
	prefetched  int                // blocks of that payload that the slot's translator has prefetched
	shared      *translate.Scratch // shared by the loop's translators, whose batches never overlap

	// Safe for use by any goroutine.
	behind  atomic.Pointer[[]Behind] // the streams whose sockets are read late, by group
	lagging atomic.Pointer[[]Behind] // the streams that are behind their engines, by group and cause
}

// purge is a retired slot whose last frames have been written, and which must be reported through Log.Purged.
type purge struct {
	slot   catalog.Retired
	mark   uint64   // the writer's Written count after the slot's clear
	report proposal // for Log.Purged
}

// Every trimEvery, loop 0 returns the pages that growing translator tables have freed to the operating system.
// It handles at most trimSlabs slabs of 2 MiB at a time, so that batches are not delayed for long.
const (
	trimEvery = 10 * time.Second
	trimSlabs = 64
)

// largeGarbage is the amount of garbage from large batches, in bytes, that triggers a garbage collection. The
// runtime would otherwise keep it for minutes: its next heap target is a multiple of a heap size that included
// those batches.
const largeGarbage = 64 << 20

// start is the first function that runs on the loop's goroutine.
func (l *loop) start() {
	l.schedule.start = l.tl.Now().Add(-l.cfg.Tick) // the first tick has number 1
	l.tl.OnBacklog(l.noteBacklog)
	l.followLinks()
	l.tick()
}

// followLinks paces a busy loop to the period at which the writer sends batched frames to other nodes. Reading
// more often would wake the node without making the other replicas more current.
func (l *loop) followLinks() {
	l.tl.SetPace(func() time.Duration {
		if !l.pollDue.IsZero() { // a failover or handover is in progress
			return 0
		}
		return l.w.CoalescePeriod()
	})
}

// tick drives all timeouts, so a loop needs one timer instead of one per source.
func (l *loop) tick() {
	now := l.tl.Now()
	l.probes = 0
	l.stalled = !l.tickDue.IsZero() && now.Sub(l.tickDue) >= l.cfg.Tick
	l.intake.Tick(now)
	l.replays.next()
	l.loader.tick(now)
	l.out.NextCursors = now.Add(transport.UntilTogether(now, l.cfg.CursorEvery))
	l.visitDue(now)
	l.lag.Settle(l.w.Applied(), now)
	clear(l.batches[:cap(l.batches)]) // stale entries would keep a large message in memory
	l.dynamo.Rest()
	if l.dec.Rest() >= largeGarbage || l.m.dumps.TakeGarbage(largeGarbage/4) {
		go debug.FreeOSMemory()
	}
	if l.index == 0 && now.Sub(l.trimmed) >= trimEvery {
		l.trimmed = now
		l.m.memory.Trim(trimSlabs)
	}
	now = l.tl.Now()
	wait := transport.UntilNextRound(now, l.cfg.Tick)
	l.tickDue = now.Add(wait)
	l.tl.AfterFunc(wait, l.tick)
}

// maxPrefetched limits the blocks per payload that a translator prefetches. More would evict each other from
// the CPU cache.
const maxPrefetched = 2048

// kindOf returns the kind of a source's streams.
func (l *loop) kindOf(s catalog.Source) streamKind {
	if s.IsDynamo() {
		return l.dynamo.Kind(s)
	}
	return l.engines
}

// decode decodes a batch for slot sl, which is nil if only the payload can identify the slot. Meanwhile the
// slot's translator prefetches the table entries for the events' hashes. Decoding the tokens takes long enough
// to hide that memory latency.
func (s *source) decode(in rawBatch, sl *slot) (*event.Batch, error) {
	l := s.loop
	l.decoding = sl
	l.prefetched = 0
	b, err := s.kind.Decode(in)
	l.decoding = nil
	return b, err
}

// prefetchEvent is the Decoder's callback for each event of the payload that is being decoded.
func (l *loop) prefetchEvent(hasParent bool, parent uint64, hashes []uint64) {
	sl := l.decoding
	if sl == nil || sl.Tr == nil || l.prefetched >= maxPrefetched {
		return
	}
	hashes = hashes[:min(len(hashes), maxPrefetched-l.prefetched)]
	l.prefetched += len(hashes)
	sl.Tr.Ahead(hasParent, parent, hashes)
}

// emit passes a slot's frame to the loop's writer.
func (l *loop) emit(f indexer.Frame) error {
	l.flushSoon()
	return l.w.Write(f)
}

// flushSoon flushes the writer after the loop has read the input that is already waiting.
func (l *loop) flushSoon() {
	if !l.flushPosted {
		l.flushPosted = l.tl.Post(l.flushBatch)
	}
}

func (l *loop) flushBatch() {
	l.flushPosted = false
	l.flush()
}

// sampleLag begins to measure the lag of a batch whose frames have just been written. sent is the start of that lag.
func (l *loop) sampleLag(sent time.Time) {
	l.lag.Add(l.w.Written(), sent)
	if !l.lagTick {
		l.lagTick = true
		l.tl.AfterFunc(time.Millisecond, l.settleLag)
	}
}

// settleLag completes the lag samples whose frames have been applied, and runs again soon while others are pending.
func (l *loop) settleLag() {
	l.lagTick = l.lag.Settle(l.w.Applied(), l.tl.Now())
	if l.lagTick {
		l.tl.AfterFunc(5*time.Millisecond, l.settleLag)
	}
}

// retire queues a slot whose clear has been written. reportPurges reports it once the clear is applied.
func (l *loop) retire(r catalog.Retired) {
	l.purges = append(l.purges, &purge{slot: r, mark: l.w.Written()})
	l.startPolling()
}

// reportPurges proposes the purges whose clear has been applied.
func (l *loop) reportPurges() {
	applied := l.w.Applied()
	for _, p := range l.purges {
		if p.mark > applied || p.report.attempt != 0 { // a second purge could hit the slot's next incarnation
			continue
		}
		l.propose(&p.report, nil, l.cfg.RetryMax, func(done func(error)) { l.m.deps.Log.Purged(p.slot, done) }, func(err error) {
			if err == nil {
				l.m.reported(p.slot)
				l.purges = slices.DeleteFunc(l.purges, func(o *purge) bool { return o == p })
			}
		})
	}
}

// jitter returns a random duration within 25% of d.
func (l *loop) jitter(d time.Duration) time.Duration {
	return d - d/4 + time.Duration(l.rnd.Int64N(int64(d/2)+1))
}
