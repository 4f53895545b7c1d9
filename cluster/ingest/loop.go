package ingest

import (
	"log/slog"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/ancestry"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// loop is one goroutine with its sockets, its writer and its sources. Its fields and all
// that hangs below them are touched only by functions that run on the loop.
type loop struct {
	m        *Manager
	cfg      *Config
	index    int
	tl       transport.Loop
	w        indexer.Writer
	dec      Decoder
	log      *slog.Logger
	rnd      *rand.Rand
	sources  map[uint64]*source
	agenda   agenda
	watched  map[*source]bool
	pollDue  time.Time // of the next poll; zero = none is scheduled
	attempts uint64    // numbers the attempts of proposals
	bound    map[string]*bound
	purges   []*purge
	buffers  budget
	turns    turns
	lag      lagMeter
	lagTick  bool
	tickDue  time.Time // of the next tick
	probes   int       // begun in this tick
	adopted  time.Time // when the latest takeover got its response
	slow     slowResponse
	// writeErr is the writer's first error: the index is closed or broken.
	writeErr error
	emitFn   func(indexer.Frame) error // bound once: no closure per batch
	// send passes on what the writer has gathered, at the end of a turn of the loop; nil =
	// it gathers nothing.
	send     func()
	sendNext bool      // it has been posted
	trimmed  time.Time // latest Trim of the translators' memory, by loop 0
	scratch  scratch
	chain    ancestry.Chain     // scratch of healing
	decoding *slot              // that the payload in the decoder is for, as far as that is known before
	told     int                // blocks of that payload that the slot's translator has been told of
	shared   *translate.Scratch // of the loop's translators: batches of one loop never overlap

	// Any goroutine may use these.
	backlogs transport.BacklogLoop // tl, if it is one
	behind   atomic.Pointer[[]Behind]
}

// purge is a retired slot whose last frames have been written.
type purge struct {
	slot   catalog.Retired
	mark   uint64 // Written after its clear
	report proposal
}

// Pages that growing tables have left free go back to the system every trimEvery, a
// bounded number of slabs (2 MiB each) at a time so that no batch waits for long.
const (
	trimEvery = 10 * time.Second
	trimSlabs = 64
)

// largeGarbage is how much garbage of large batches is worth a collection of its own. The
// runtime would keep it for minutes: its next collection comes when the heap has grown to
// several times what it was at the last, which saw those batches.
const largeGarbage = 64 << 20

func (l *loop) start() {
	l.agenda.start = l.tl.Now().Add(-l.cfg.Tick) // the first tick has number 1
	if l.backlogs != nil {
		l.backlogs.OnBacklog(l.noteBacklog)
	}
	l.followLinks()
	l.tick()
}

// followLinks has a busy loop read only when its frames can go to other nodes. Reading more often
// would wake the node without making the other replicas more current.
func (l *loop) followLinks() {
	paced, canPace := l.tl.(transport.PacedLoop)
	links, gathers := l.w.(interface{ GatherPeriod() time.Duration })
	if !canPace || !gathers {
		return
	}
	paced.SetPace(func() time.Duration {
		if !l.pollDue.IsZero() { // a failover or handover is in progress
			return 0
		}
		return links.GatherPeriod()
	})
}

// tick drives all time-outs. There is one timer for each loop, not for each source.
func (l *loop) tick() {
	now := l.tl.Now()
	l.noteTick(now)
	l.visitDue(now)
	l.lag.settle(l.w.Applied(), now)
	if l.dec.Rest() >= largeGarbage {
		go debug.FreeOSMemory()
	}
	if l.index == 0 && now.Sub(l.trimmed) >= trimEvery {
		l.trimmed = now
		l.m.memory.Trim(trimSlabs)
	}
	l.tickDue = l.tl.Now().Add(l.cfg.Tick)
	l.tl.AfterFunc(l.cfg.Tick, l.tick)
}

// maxTold is of how many blocks of a payload a translator is told before it gets them: more
// would push each other out of the cache.
const maxTold = 2048

// decode reads a payload that is for sl; nil = that shows when it has been read. The slot's
// translator is told of the events meanwhile: reading their tokens takes longer than the memory
// does that their hashes lead to.
func (l *loop) decode(payload []byte, sl *slot) (*engine.Batch, error) {
	l.decoding, l.told = sl, 0
	b, err := l.dec.Decode(payload)
	l.decoding = nil
	return b, err
}

func (l *loop) announced(hasParent bool, parent uint64, hashes []uint64) {
	sl := l.decoding
	if sl == nil || sl.tr == nil || l.told >= maxTold {
		return
	}
	hashes = hashes[:min(len(hashes), maxTold-l.told)]
	l.told += len(hashes)
	sl.tr.Ahead(hasParent, parent, hashes)
}

func (l *loop) emit(f indexer.Frame) error {
	if l.send != nil && !l.sendNext {
		// It runs when what the sockets had by now has been read.
		l.sendNext = l.tl.Post(l.sendGathered)
	}
	return l.w.Write(f)
}

func (l *loop) sendGathered() {
	l.sendNext = false
	l.send()
}

// wrote notes the writer's error. Frames are never dropped silently: the loop's
// sources are shown as failed from then on.
func (l *loop) wrote(err error) {
	if err != nil && l.writeErr == nil {
		l.writeErr = err
		l.log.Error("writing frames failed", "loop", l.index, "error", err)
	}
}

// sampleLag begins a sample for a batch whose frames have just been written.
func (l *loop) sampleLag(sent time.Time) {
	l.lag.add(l.w.Written(), sent)
	if !l.lagTick {
		l.lagTick = true
		l.tl.AfterFunc(time.Millisecond, l.settleLag)
	}
}

func (l *loop) settleLag() {
	l.lag.settle(l.w.Applied(), l.tl.Now())
	if l.lagTick = len(l.lag.pending) > 0; l.lagTick {
		l.tl.AfterFunc(5*time.Millisecond, l.settleLag)
	}
}

// retire remembers a slot whose clear has been written: it is reported when applied.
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

// jitter spreads d by a quarter to both sides.
func (l *loop) jitter(d time.Duration) time.Duration {
	return d - d/4 + time.Duration(l.rnd.Int64N(int64(d/2)+1))
}
