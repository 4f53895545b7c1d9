package stream

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// claimWriter follows what frames claim, without regard to names. It counts their ranges.
type claimWriter struct {
	nullWriter
	names  map[blockName]blockClaim
	ranges int
}

type blockName struct {
	partition indexer.PartitionID
	run       indexer.Run
	position  int
}

type blockClaim struct {
	local, hash uint64
	tiers       indexer.TierMask
}

func newClaimWriter() *claimWriter { return &claimWriter{names: map[blockName]blockClaim{}} }

func (w *claimWriter) Write(f indexer.Frame) error {
	partition := f.Header().Partition
	var op indexer.Op
	for n, at := 0, 0; n < f.NumOps(); n++ {
		at = f.Next(at, &op)
		switch op.Kind {
		case indexer.OpStore:
			for i, local := range op.Locals {
				w.names[blockName{partition, op.Run, int(op.Start) + i}] = blockClaim{local, op.Engines[i], op.Tier.Mask()}
			}
		case indexer.OpDrop, indexer.OpClaim:
			w.ranges += op.NumRanges()
			for k := range op.NumRanges() {
				r := op.Range(k)
				for i := range r.Len() {
					w.set(blockName{partition, r.Run(), r.From() + i}, op.Tier, op.Kind == indexer.OpClaim)
				}
			}
		case indexer.OpClear:
			for name := range w.names {
				if name.partition == partition {
					w.set(name, op.Tier, false)
				}
			}
		}
	}
	return w.nullWriter.Write(f)
}

func (w *claimWriter) set(name blockName, tier indexer.Tier, held bool) {
	c := w.names[name]
	c.tiers &^= tier.Mask()
	if held {
		c.tiers |= tier.Mask()
	}
	w.names[name] = c
	if c.tiers == 0 {
		delete(w.names, name)
	}
}

func (w *claimWriter) claims() map[blockClaim]int {
	all := map[blockClaim]int{}
	for _, c := range w.names {
		all[c]++
	}
	return all
}

// compareMerging sends batches to a stream that merges removals and to one that does not. They must have the same
// counters after each batch, and the same claims and ledger records after every stride-th.
func compareMerging(t *testing.T, blockSize uint32, stride int, payloads [][]byte) {
	mergedIndex, plainIndex := newClaimWriter(), newClaimWriter()
	merged, plain := benchStream(t, mergedIndex, blockSize), benchStream(t, plainIndex, blockSize)
	plain.src.kind.(*engineKind).Decoder = event.NewDecoder(event.DecoderConfig{KeepSparse: true})
	for seq, payload := range payloads {
		merged.receive(uint64(seq), payload)
		plain.receive(uint64(seq), payload)
		if got, want := merged.src.slots[0].N, plain.src.slots[0].N; got != want || got.Batches != uint64(seq+1) {
			t.Fatalf("batch %d: counters\n%+v, want\n%+v", seq, got, want)
		}
		if seq%stride == 0 && !maps.Equal(mergedIndex.claims(), plainIndex.claims()) {
			t.Fatalf("batch %d: claims\n%v, want\n%v", seq, mergedIndex.claims(), plainIndex.claims())
		}
	}
}

func TestMergedRemovalsOfRecordedStreams(t *testing.T) {
	for _, name := range recorded.Names() {
		if !strings.HasPrefix(name, "vllm-") {
			continue
		}
		t.Run(name, func(t *testing.T) {
			steps, err := recorded.Load(name)
			if err != nil {
				t.Fatal(err)
			}
			var payloads [][]byte
			for _, step := range steps {
				for _, payload := range step.Batches {
					payloads = append(payloads, payload)
				}
			}
			compareMerging(t, steps[0].BlockSize, 50, payloads)
		})
	}
}

// The removals are in no order, and repeat hashes or name unknown ones, in every group and tier.
func TestMergedRemovalsOfRandomStreams(t *testing.T) {
	seeds := []uint64{1627, 3160} // a group stores a hash again in the batch that removes its block
	for seed := range uint64(testtier.Long.Size(90, 1500)) {
		seeds = append(seeds, seed)
	}
	for _, seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 3))
		kinds := [][]string{{"full_attention"}, {"sliding_window", "full_attention"}, {"full_attention", "mamba", "sliding_window"}}[seed%3]
		randomPath := func() string { return modelPaths[rng.IntN(len(modelPaths))][:1+rng.IntN(4)] }
		var payloads [][]byte
		for range 30 {
			var events []encode.Event
			for range 1 + rng.IntN(5) {
				path, medium := randomPath(), []string{"GPU", "GPU", "CPU"}[rng.IntN(3)]
				switch n := rng.IntN(10); {
				case n < 4:
					from := rng.IntN(len(path)) * rng.IntN(2)
					for group, kind := range kinds {
						ev := on(medium, of(int64(group), kind, store(path[:from], path[from:])))
						if kind == "sliding_window" {
							ev.SlidingWindow = 2 * testBlock
						}
						events = append(events, ev)
					}
				case n == 4: // an offload that names only hashes
					events = append(events, encode.Event{Kind: event.Stored, Medium: "CPU", Group: -1, Hashes: hashes("", path)})
				case n == 5 && seed%2 == 0: // a chunk
					chunk := on("CPU", store("", "ab"))
					chunk.Hashes = chunk.Hashes[1:]
					chunk.BlockSize *= 2
					events = append(events, chunk)
				default:
					for range rng.IntN(12) {
						if rng.IntN(8) == 0 {
							medium = []string{"GPU", "CPU"}[rng.IntN(2)]
						}
						events = append(events, on(medium, of(rng.Int64N(int64(len(kinds))+2)-1, "", remove(randomPath()))))
					}
				}
			}
			payloads = append(payloads, batch(events...))
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) { compareMerging(t, testBlock, 1, payloads) })
	}
}

// The work of the translator, of the links and of the tree follows the requests, not their blocks.
func TestWorkOfEvictionsDoesNotGrowWithTheirEvents(t *testing.T) {
	const requests, capacity = 40, 1024 // of 128 blocks on average
	const batches = 1 + requests*(1+decodeSteps)
	for _, load := range workloads {
		t.Run(load.name, func(t *testing.T) {
			w := newClaimWriter()
			st := load.streams(t, w, 1)[0]
			sl := st.src.slots[0]
			worker := load.worker(0, capacity)
			for range batches {
				subscriber{st.src}.OnMessage(worker.publish())
			}
			counted := sl.N.Events[event.Stored][Applied] + sl.N.Events[event.Removed][Applied]
			if counted != worker.sent || sl.N.Dropped < 3*capacity {
				t.Errorf("%d of %d events were applied, and dropped %d blocks", counted, worker.sent, sl.N.Dropped)
			}
			limit := 5 * batches
			if strings.HasSuffix(load.name, "chunks") { // each has its own removal
				limit += int(sl.N.Dropped) / chunkBlocks
			}
			removals := int(sl.Tr.Stats().Removals)
			if removals == 0 || removals > limit || w.ranges > limit {
				t.Errorf("%d removals and %d ranges for %d batches", removals, w.ranges, batches)
			}
		})
	}
}

// Only an heir reads the ledger, and a standalone node has none.
func TestLedgerRecordsNeedAFailover(t *testing.T) {
	for _, c := range []struct {
		failover Failover
		held     int
	}{{nil, 2}, {struct{ Failover }{}, 4}} {
		w := newClaimWriter()
		st := benchStream(t, w, testBlock)
		st.src.loop.m.deps.Failover = c.failover
		sl := st.src.slots[0]
		sl.SetTranslator(translate.New(sl.translatorConfig()))
		st.receive(0, batch(of(0, "full_attention", store("", "ab")), of(1, "mamba", store("", "ab"))))
		if len(w.names) != c.held {
			t.Errorf("with the failover %v, the index has %d blocks and records, want %d", c.failover, len(w.names), c.held)
		}
	}
}
