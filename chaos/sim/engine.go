package sim

import (
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// held has, for every prompt, a bit for each block in each tier. For a hybrid engine the last
// two tiers are the checkpoints of the first two.
type held [numPrompts]tierBits

// engine is a simulated worker. The driver owns all fields except history, which has its own mutex.
type engine struct {
	w        *world
	number   int    // index in world.engines
	id       string // instance name
	format   encode.Format
	endpoint string // address of the event socket
	replay   string // address of the replay socket
	pub      transport.Publisher
	dynamo   *dynamoWorker // nil unless it publishes in Dynamo's format
	seq      uint64        // sequence number of the next batch
	// unseen means that the engine has restarted in place and published nothing since. Its ingest node
	// still waits for the previous run's next sequence number, which the field expected holds.
	unseen   bool
	expected uint64
	frozen   bool // the network holds back its batches
	clock    clock
	enrolled time.Time // when the final checks last registered it

	// published models what an ingest node knows if it has every batch since the last lost one.
	// The engine is its only holder.
	published *model.Model[string]
	pending   []encode.Event      // events of the batch under construction
	spares    []spare             // oldest first
	window    map[windowBlock]int // number of copies in the sliding-window group

	after []int // index of the history state after each batch of this run, by sequence number

	markers      []*prompt     // the markers currently held, by partition
	lastMarker   uint32        // number of the last marker
	mark         *mark         // the latest mark, until it is acknowledged
	incarnations []incarnation // as observed, oldest first
	cold         uint64        // the incarnation at the last full outage; 0 after the next acknowledgement
	causes       causes
	failedOver   time.Time // when a failover of its stream was last in progress
	replayFault  time.Time // when a fault last kept its replay from its ingest node

	history
}

// mark is a batch with markers that has not been acknowledged yet.
type mark struct {
	state   int // index of the history state after the batch; 0 until the batch is encoded
	sent    time.Time
	markers []*prompt // by partition
}

// incarnation identifies one incarnation of an engine and its slot.
type incarnation struct {
	group       uint32
	slot        uint32
	id          uint64
	stripe      shard.Stripe
	firstMarked time.Time // when a mark had first arrived in it
}

var formats = []encode.Format{encode.VLLMMap, encode.SGLangMap, encode.VLLMArray, encode.SGLangArray}

func (w *world) newEngine(number int) *engine {
	e := &engine{
		w: w, number: number, id: fmt.Sprint("e", number), format: formats[number%len(formats)],
		endpoint: fmt.Sprint("engine-", number), replay: fmt.Sprint("engine-", number, "-replay"),
		published: model.New[string](model.Config{}), window: map[windowBlock]int{},
	}
	e.begin(held{})
	if w.cfg.Dynamo && number == w.cfg.Engines-1 && !e.hybrid() {
		e.becomeDynamo()
		w.dynamo.Store(e.dynamo.Rank)
	}
	e.open()
	return e
}

func (e *engine) open() {
	pub, err := e.w.net.mem.NewPublisher(transport.PublisherConfig{Endpoint: e.endpoint, ReplayEndpoint: e.endpoint + "-replay", FourFrames: true})
	if err != nil {
		e.w.fail("engine %s: %v", e.id, err)
		return
	}
	e.pub = pub
}

func (e *engine) check(what string, err error) {
	if err != nil {
		e.w.fail("engine %s: %s: %v", e.id, what, err)
	}
}

func (e *engine) registration() catalog.Registration {
	r := catalog.Registration{
		Worker: e.id, Group: groupKey, BlockSize: blockTokens, Endpoint: e.endpoint, ReplayEndpoint: e.replay,
		CountCopies: e.countsCopies(),
	}
	if e.w.cfg.NoReplay {
		r.ReplayEndpoint = ""
	}
	if e.dynamo != nil {
		r.DynamoPublisher, r.DynamoRecoveryPath = e.dynamo.Publisher, e.dynamo.Path()
	}
	return r
}

// state returns the blocks that the cluster must credit to the engine.
func (e *engine) state() (s held) {
	for i, p := range e.w.prompts {
		for b, tiers := range e.published.Tiers(e.id, p.locals) {
			if len(e.window) > 0 {
				tiers |= e.checkpointBits(p, b)
			}
			for t := range s[i] {
				s[i][t] |= uint64(tiers>>t&1) << b
			}
		}
	}
	return s
}

// store adds a store of blocks [from, to) of a prompt to the batch.
func (e *engine) store(p *prompt, from, to int, tier indexer.Tier) {
	ev := encode.Event{
		Kind: eventengine.Stored, Hashes: p.engines[from:to], Medium: e.format.Medium(tier), Group: -1, SpecKind: "full_attention",
		Tokens: p.tokens[from*blockTokens : to*blockTokens], BlockSize: blockTokens,
	}
	modelEvent := model.Event{Kind: model.Stored, Tier: int(tier), Engines: p.engines[from:to], Locals: p.locals[from:to]}
	if from > 0 {
		ev.HasParent, ev.Parent = true, p.engines[from-1]
		modelEvent.HasParent, modelEvent.Parent = true, p.engines[from-1]
	}
	if e.hybrid() && tier == indexer.Device {
		ev.Group = fullGroup
	}
	e.addSpares(p, from, to, tier)
	e.add(ev, modelEvent)
}

// add appends an event to the batch. The history includes it immediately, slightly before it is sent.
func (e *engine) add(ev encode.Event, modelEvent model.Event) {
	e.pending = append(e.pending, ev)
	e.published.Apply(e.id, modelEvent)
	e.begin(e.state())
	if e.dynamo != nil {
		e.addDynamo(modelEvent)
	}
}

// remove adds a removal of blocks of a prompt to the batch.
func (e *engine) remove(tier indexer.Tier, hashes ...uint64) {
	e.removeSpares(tier, hashes)
	e.removeWindow(tier, math.MaxInt, hashes...)
	e.add(encode.Event{Kind: eventengine.Removed, Hashes: hashes, Medium: e.format.Medium(tier), Group: -1},
		model.Event{Kind: model.Removed, Tier: int(tier), Engines: hashes})
}

func (e *engine) clear() {
	clear(e.window)
	e.add(encode.Event{Kind: eventengine.Cleared, Group: -1}, model.Event{Kind: model.Cleared, Tier: model.AllTiers})
	e.markers, e.spares = nil, nil
}

// random adds a random store, removal or offload to the batch.
func (e *engine) random(rng *rand.Rand) {
	if e.w.cfg.Steady {
		e.steady()
		return
	}
	p := e.w.prompts[rng.IntN(numPrompts)]
	tier := indexer.Device
	if rng.IntN(4) == 0 {
		tier = indexer.Host
	}
	if e.offloads() && rng.IntN(6) == 0 {
		e.offload(rng, p)
		return
	}
	if e.hybrid() && rng.IntN(8) == 0 {
		e.removeWindow(tier, 1, p.engines[rng.IntN(promptBlocks)])
		e.begin(e.state())
		return
	}
	if rng.IntN(10) == 0 {
		e.toggle(p.alias(), tier)
		return
	}
	if rng.IntN(100) < 60 {
		from := 0
		// Store only below a published block. An orphan may not survive a failover, which lowers
		// scores but is not a bug.
		if at := rng.IntN(promptBlocks); rng.IntN(3) == 0 && (at == 0 || e.published.Lookup(e.id, p.engines[at-1]) == model.Held) {
			from = at
		}
		if to := from + 1 + rng.IntN(promptBlocks-from); e.hybrid() {
			e.storeHybrid(rng, p, from, to, tier)
		} else {
			e.store(p, from, to, tier)
		}
		return
	}
	var gone []uint64
	if e.w.cfg.Holes {
		for range 1 + rng.IntN(3) {
			gone = append(gone, p.engines[rng.IntN(promptBlocks)])
		}
		e.remove(tier, gone...)
		return
	}
	// Evict leaves first, because blocks below a hole may not all survive a failover.
	deepest := e.deepest(p)
	for at := deepest; at >= 0 && at > deepest-3; at-- {
		if at < sharedBlocks && e.deepest(e.w.sibling(p)) > at {
			break
		}
		if tiers := e.published.Tiers(e.id, p.locals)[at]; tiers != 1<<tier {
			tier = indexer.Tier(bits.TrailingZeros8(tiers))
			if tiers&(tiers-1) != 0 {
				e.remove(tier, p.engines[at])
				return
			}
		}
		e.remove(tier, p.engines[at])
		if rng.IntN(2) == 0 {
			return
		}
	}
}

// toggle stores a prompt of one block, or removes it from all tiers if it is held.
func (e *engine) toggle(p *prompt, tier indexer.Tier) {
	if e.published.Lookup(e.id, p.engines[0]) != model.Held {
		e.store(p, 0, 1, tier)
		return
	}
	e.remove(indexer.Device, p.engines...)
	e.remove(indexer.Host, p.engines...)
}

// deepest returns the position of the last block of a prompt that the engine holds, or -1 if it holds none.
func (e *engine) deepest(p *prompt) int {
	tiers := e.published.Tiers(e.id, p.locals)
	for at := len(tiers) - 1; at >= 0; at-- {
		if tiers[at] != 0 {
			return at
		}
	}
	return -1
}

// addMarkers replaces the markers of all partitions and sets e.mark. It must be the last addition to the
// batch. payload then records the state that the mark stands for.
func (e *engine) addMarkers() {
	var old []uint64
	for _, m := range e.markers {
		old = append(old, m.engines[0])
	}
	e.markers = nil
	if len(old) > 0 {
		e.remove(indexer.Device, old...)
	}
	for p := range e.w.cfg.Partitions {
		m := marker(e.w.layout, e.w.group, e.number, p, &e.lastMarker)
		m.anchor = e.anchor()
		e.markers = append(e.markers, m)
		e.store(m, 0, 1, indexer.Device)
	}
	e.mark = &mark{markers: e.markers}
}

// payload finishes the batch and returns its encoding.
func (e *engine) payload() []byte {
	if e.hybrid() {
		e.pending = append(e.groupStores(), e.pending...)
	}
	out := encode.Append(nil, e.format, &encode.Batch{Time: float64(e.clock.Now().UnixMicro()) / 1e6, Events: e.pending})
	if e.w.cfg.Bandwidth > 0 {
		out = append(out, make([]byte, batchPadding)...)
	}
	e.endBatch()
	e.after = append(e.after, e.last())
	return out
}

func (e *engine) endBatch() {
	e.pending = nil
	if e.mark != nil && e.mark.state == 0 {
		e.mark.state, e.mark.sent = e.last(), time.Now()
	}
}

// send publishes the batch.
func (e *engine) send() {
	e.w.counts.Batches++
	if e.w.cfg.Log != nil {
		e.w.debugf("engine %s publishes %d:%s", e.id, e.seq, e.text())
	}
	if e.dynamo != nil {
		e.check("publish", e.pub.SendRaw(e.recordDynamo()...))
		return
	}
	e.check("publish", e.pub.Publish("", e.seq, e.payload()))
	e.seq++
	e.unseen = false
}

// text formats the pending batch for the debug log.
func (e *engine) text() string {
	var b strings.Builder
	for _, ev := range e.pending {
		fmt.Fprintf(&b, " %v %s %x below %x;", ev.Kind, ev.Medium, ev.Hashes, ev.Parent)
	}
	return b.String()
}

// withhold keeps the batch for replay and does not send it.
func (e *engine) withhold() {
	if e.dynamo != nil {
		e.recordDynamo()
		return
	}
	e.check("record", e.pub.Record("", e.seq, e.payload()))
	e.seq++
}

// lose discards the batch, so that it can be neither received nor replayed. An ingest node that detects the
// gap must drop all earlier blocks, because the batch may have removed any of them. A node that starts
// with a replay credits the earlier blocks until the replay reaches the gap.
func (e *engine) lose() {
	if e.dynamo != nil {
		e.recordDynamo()
		e.dynamo.Outrun()
		return
	}
	e.payload()
	e.seq++
	e.published.Remove(e.id)
	clear(e.window)
	e.markers, e.mark, e.spares = nil, nil, nil
	e.begin(held{})
	e.causes.lost(e.last())
}

// forget resets the engine to a new run, with no blocks and sequence number 0.
func (e *engine) forget() {
	if e.dynamo != nil {
		e.mark = nil
		e.clear()
		e.recordDynamo()
		return
	}
	e.markers, e.mark, e.pending, e.spares = nil, nil, nil, nil
	e.seq, e.after = 0, nil
	e.published.Remove(e.id)
	clear(e.window)
	e.beginAnew()
	e.causes.restarted(e.last())
}

// restartInPlace restarts the engine without closing its sockets.
func (e *engine) restartInPlace() {
	if !e.unseen && e.dynamo == nil {
		e.unseen, e.expected = true, e.seq
	}
	e.forget()
	e.check("forget replay", e.pub.ForgetReplay())
}

// restart restarts the engine with new sockets at the same addresses.
func (e *engine) restart() {
	e.unseen = false
	e.check("close", e.pub.Close())
	e.forget()
	e.open()
}
