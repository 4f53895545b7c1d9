package stream

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	loadBlockSize = 16
	systemBlocks  = 16
	decodeSteps   = 4 // of each request; each stores one block
	chunkBlocks   = 8
)

// workload describes the events of a fleet. Like the recorded vLLM, a worker frees a request's blocks group by
// group and from the end, and evicts them in that order, with one event each.
type workload struct {
	name        string
	format      encode.Format
	dynamo      bool     // the events have Dynamo's format instead
	batched     bool     // consecutive removals of a group share an event
	interleaved bool     // the groups of a block are freed together
	kinds       []string // of the cache groups before the full-attention one
	retained    int      // blocks that those keep at the end of a prompt; 0 = all
	// offload returns the host's copies of a prompt's store, each of which is evicted as a whole.
	offload  func(store encode.Event) []encode.Event
	decorate func(store *encode.Event)
}

var (
	oneWindow = []string{"sliding_window"}
	workloads = []workload{
		{name: "full-batched", format: encode.VLLMMap, batched: true},
		{name: "full", format: encode.VLLMMap},
		{name: "window", format: encode.VLLMMap, kinds: oneWindow, retained: 8},
		{name: "mamba", format: encode.VLLMMap, kinds: []string{"mamba", "mamba", "mamba"}, retained: 1},
		{name: "window-all", format: encode.VLLMMap, kinds: oneWindow},
		{name: "window-all-interleaved", format: encode.VLLMMap, kinds: oneWindow, interleaved: true},
		{name: "host", format: encode.VLLMMap, offload: offloadBlocks},
		{name: "window-host", format: encode.VLLMMap, kinds: oneWindow, retained: 8, offload: offloadBlocks},
		{name: "chunks", format: encode.VLLMMap, offload: offloadChunks},
		{name: "large-chunks", format: encode.VLLMMap, offload: offloadLargeBlocks},
		{name: "images", format: encode.VLLMMap, decorate: addImage},
		{name: "look-ahead", format: encode.VLLMMap, decorate: addLookahead},
		{name: "adapters", format: encode.VLLMMap, decorate: addAdapter},
		{name: "vllm-array", format: encode.VLLMArray},
		{name: "sglang-array", format: encode.SGLangArray, batched: true},
		{name: "sglang-map", format: encode.SGLangMap, batched: true},
		{name: "trtllm", format: encode.TensorRT, batched: true},
		{name: "dynamo", dynamo: true, batched: true},
	}
)

// offloadBlocks is vLLM's offloading, which names only the hash of each block.
func offloadBlocks(store encode.Event) (copies []encode.Event) {
	for hash := range slices.Chunk(store.Hashes, 1) {
		copies = append(copies, encode.Event{Kind: event.Stored, Medium: "CPU", Group: store.Group, Hashes: hash})
	}
	return copies
}

// offloadChunks is vLLM's offloading with self-describing events.
func offloadChunks(store encode.Event) (copies []encode.Event) {
	for from := 0; from+chunkBlocks <= len(store.Hashes); from += chunkBlocks {
		chunk := store
		chunk.Medium = "CPU"
		chunk.Hashes = store.Hashes[from : from+chunkBlocks]
		chunk.Tokens = store.Tokens[from*loadBlockSize:][:chunkBlocks*loadBlockSize]
		if from > 0 {
			chunk.HasParent = true
			chunk.Parent = store.Hashes[from-1]
		}
		copies = append(copies, chunk)
	}
	return copies
}

// offloadLargeBlocks is LMCache, which has one hash for each chunk.
func offloadLargeBlocks(store encode.Event) []encode.Event {
	copies := offloadChunks(store)
	for i := range copies {
		copies[i].Hashes = copies[i].Hashes[chunkBlocks-1:]
		copies[i].BlockSize *= chunkBlocks
		copies[i].Group = -1
	}
	return copies
}

func addImage(store *encode.Event) {
	if !store.HasParent {
		return
	}
	identifier := fmt.Sprintf("%064x", store.Parent^store.Hashes[0])
	store.ExtraKeys = make([][]encode.Key, len(store.Hashes))
	for i := range len(store.Hashes) / 2 {
		store.ExtraKeys[i] = []encode.Key{{Text: identifier, HasOffset: true, Offset: int64(-i * loadBlockSize)}}
	}
}

func addLookahead(store *encode.Event) {
	tokens := append(slices.Clip(store.Tokens), 1)
	for i := range store.Hashes {
		store.Lookahead = append(store.Lookahead, tokens[(i+1)*loadBlockSize:][:1])
	}
}

func addAdapter(store *encode.Event) {
	store.LoraID = 1
	store.LoraName = "adapter"
	store.ExtraKeys = slices.Repeat([][]encode.Key{{{Text: store.LoraName}}}, len(store.Hashes))
}

// loadTokens supplies the tokens of all prompts.
var loadTokens = func() (tokens []uint32) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 1 << 18 {
		tokens = append(tokens, rng.Uint32N(1<<(8+rng.UintN(10))))
	}
	return tokens
}()

type groupBlock struct {
	group int64
	hash  uint64
}

// loadWorker generates the batches of one worker.
type loadWorker struct {
	*workload
	rng      *rand.Rand
	capacity int // in full-attention blocks
	step     int
	held     int
	last     uint64         // the hash of the running request's last block
	running  [][]uint64     // that request's blocks, by group
	free     []groupBlock   // in the order of eviction
	host     []encode.Event // the removals of the host's copies, in that order
	hostHeld int
	sent     uint64   // events
	frames   [][]byte // of the latest message
	blocks   int      // the full-attention blocks that it has stored and evicted, in all tiers
}

func (w *loadWorker) fullGroup() int64 { return int64(len(w.kinds)) }

// next returns the next batch: the system prompt, then prompts and their decoding steps.
func (w *loadWorker) next() (events []encode.Event) {
	hashes := make([]uint64, 1)
	isPrompt := w.step == 0 || (w.step-1)%(1+decodeSteps) == 0
	tokens := loadTokens[w.rng.IntN(len(loadTokens)/2):]
	switch {
	case w.step == 0:
		hashes = make([]uint64, systemBlocks)
		tokens = loadTokens
	case isPrompt:
		w.release()
		hashes = make([]uint64, 32+w.rng.IntN(192))
	}
	for i := range hashes {
		hashes[i] = w.rng.Uint64()
		if w.step == 0 {
			hashes[i] = systemHash(i)
		}
	}
	store := encode.Event{
		Kind: event.Stored, Medium: "GPU", Group: w.fullGroup(), SpecKind: "full_attention", HasParent: w.step > 0, Parent: w.last,
		Hashes: hashes, Tokens: tokens[:len(hashes)*loadBlockSize], BlockSize: loadBlockSize,
	}
	if w.decorate != nil {
		w.decorate(&store)
	}
	events = w.evict(len(hashes))
	events = w.storeGroups(events, store, isPrompt)
	if w.offload != nil && isPrompt {
		events = w.storeOnHost(events, store)
	}
	w.last = hashes[len(hashes)-1]
	w.step++
	return events
}

func systemHash(block int) uint64 { return uint64(block+1) * 0x9e3779b97f4a7c15 }

// release ends the running request. The system prompt stays in use.
func (w *loadWorker) release() {
	var freed []groupBlock
	age := map[uint64]int{}
	for group, hashes := range w.running {
		for i, h := range slices.Backward(hashes) {
			freed = append(freed, groupBlock{int64(group), h})
			age[h] = -i
		}
	}
	if w.interleaved {
		slices.SortStableFunc(freed, func(a, b groupBlock) int { return age[a.hash] - age[b.hash] })
	}
	w.free = append(w.free, freed...)
	w.running = make([][]uint64, 1+len(w.kinds))
	w.last = systemHash(systemBlocks - 1)
}

func (w *loadWorker) evict(needed int) (events []encode.Event) {
	w.held += needed
	w.blocks += needed
	for w.held > w.capacity {
		b := w.free[0]
		w.free = w.free[1:]
		if b.group == w.fullGroup() {
			w.held--
			w.blocks++
		}
		if last := len(events) - 1; w.batched && last >= 0 && events[last].Group == b.group {
			events[last].Hashes = append(events[last].Hashes, b.hash)
			continue
		}
		events = append(events, encode.Event{Kind: event.Removed, Medium: "GPU", Group: b.group, Hashes: []uint64{b.hash}})
	}
	return events
}

// storeGroups appends a store for every group. Each repeats all tokens, and names only the blocks that it keeps.
func (w *loadWorker) storeGroups(events []encode.Event, store encode.Event, isPrompt bool) []encode.Event {
	first := len(events)
	for group, kind := range w.kinds {
		ev := store
		ev.Group = int64(group)
		ev.SpecKind = kind
		if kind == "sliding_window" {
			ev.SlidingWindow = 128
		}
		switch {
		case w.retained == 0:
		case isPrompt:
			ev.Hashes = ev.Hashes[len(ev.Hashes)-w.retained:]
		default:
			ev.Hashes = nil
		}
		events = append(events, ev)
	}
	events = append(events, store)
	for group := range w.running {
		w.running[group] = append(w.running[group], events[first+group].Hashes...)
	}
	return events
}

// storeOnHost appends the events of a host cache that is as large as the device's.
func (w *loadWorker) storeOnHost(events []encode.Event, store encode.Event) []encode.Event {
	copies := w.offload(store)
	size := len(copies[0].Hashes) * max(1, int(copies[0].BlockSize)/loadBlockSize)
	w.hostHeld += len(copies) * size
	w.blocks += len(copies) * size
	for w.hostHeld > w.capacity {
		events = append(events, w.host[0])
		w.host = w.host[1:]
		w.hostHeld -= size
		w.blocks += size
	}
	for i := len(copies) - 1; i >= 0 && store.HasParent; i-- {
		w.host = append(w.host, encode.Event{Kind: event.Removed, Medium: "CPU", Group: copies[i].Group, Hashes: copies[i].Hashes})
	}
	return append(events, copies...)
}

const loadPublisher = 1

// publish returns the frames of the next batch, which are valid until the next call.
func (w *loadWorker) publish() [][]byte {
	seq := uint64(w.step)
	events := w.next()
	first := w.sent + 1
	w.sent += uint64(len(events))
	if !w.dynamo {
		binary.BigEndian.PutUint64(w.frames[1], seq)
		w.frames[2] = encode.Append(w.frames[2][:0], w.format, &encode.Batch{Time: 1757500000, Events: events})
		return w.frames
	}
	id := mockdynamo.Identity{Publisher: loadPublisher}
	var list []byte
	for i, ev := range events {
		list = id.AppendEvent(list, first+uint64(i), mockdynamo.Event{Kind: ev.Kind, HasParent: ev.HasParent, Parent: ev.Parent, Hashes: ev.Hashes, Locals: ev.Hashes})
	}
	return id.Message(seq, time.Unix(1757500000, 0), len(events), list)
}

func (l *workload) streams(tb testing.TB, w indexer.Writer, n int) []*stream {
	return registerBenchStreams(tb, w, n, func(r *catalog.Registration) {
		r.BlockSize = loadBlockSize
		if l.dynamo {
			r.DynamoPublisher = loadPublisher
		}
	})
}

func (l *workload) worker(id, capacity int) *loadWorker {
	return &loadWorker{workload: l, rng: rand.New(rand.NewPCG(uint64(id), 2)), capacity: capacity, frames: [][]byte{nil, make([]byte, 8), nil}}
}

// BenchmarkEvents measures the process's CPU from a received message to the updated tree, for workers with full
// caches. A block counts once for each store and removal of its full-attention copy, in each tier.
func BenchmarkEvents(b *testing.B) {
	const capacity = 1024
	for _, workers := range []int{200, 2000} {
		for _, load := range workloads {
			b.Run(fmt.Sprintf("workers=%d/%s", workers, load.name), func(b *testing.B) {
				index, err := tree.Open(tree.Config{Lanes: 1})
				if err != nil {
					b.Fatal(err)
				}
				defer index.Close()
				writer := index.NewWriter()
				defer writer.Close()
				streams := load.streams(b, writer, workers)
				fleet := make([]*loadWorker, workers)
				for i := range fleet {
					fleet[i] = load.worker(i, capacity)
					defer streams[i].src.slots[0].SetTranslator(nil)
				}
				messages := make([][][]byte, workers)
				// Most garbage is the generator's, so it is collected outside the measurement.
				defer debug.SetGCPercent(debug.SetGCPercent(-1))
				var seconds float64
				var blocks, events int
				round := func() {
					for i, w := range fleet {
						w.blocks = 0
						sent := w.sent
						messages[i] = w.publish()
						blocks += w.blocks
						events += int(w.sent - sent)
					}
					if fleet[0].step%(1+decodeSteps) == 0 {
						runtime.GC()
					}
					start := cpuTime()
					for i, st := range streams {
						subscriber{st.src}.OnMessage(messages[i])
					}
					if err := writer.Flush(b.Context()); err != nil {
						b.Fatal(err)
					}
					seconds += (cpuTime() - start).Seconds()
				}
				for slices.ContainsFunc(fleet, func(w *loadWorker) bool { return w.held < capacity }) {
					round()
				}
				seconds = 0
				blocks = 0
				events = 0
				for b.Loop() {
					for range 1 + decodeSteps {
						round()
					}
				}
				b.ReportMetric(seconds*1e9/float64(blocks), "cpu-ns/block")
				b.ReportMetric(seconds*1e9/float64(events), "cpu-ns/event")
				for _, st := range streams {
					if n := st.src.slots[0].N; n.Dropped == 0 || n.Unknown+n.Orphaned+n.Uncredited > 0 {
						b.Fatalf("a stream did not do its work: %+v", n)
					}
				}
			})
		}
	}
}
