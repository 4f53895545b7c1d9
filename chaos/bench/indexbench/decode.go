package indexbench

import (
	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

func decodeRow() Row {
	return Row{
		Name: "decode", Title: "decode-append: one-block stores over 4,096 growing sequences, translator and tree", run: runDecode,
		Measures: []report.Measure{
			{Key: "single", Title: "one-block stores per CPU-second, one event a batch", Unit: "M/s", HigherIsBetter: true, AtLeast: 1.2e6, Aim: 3e6, Scale: 1e6, Prototype: "0.5-0.85"},
			{Key: "step", Title: "the same, 64 events a batch (a step of an engine)", Unit: "M/s", HigherIsBetter: true, AtLeast: 1.2e6, Aim: 3e6, Scale: 1e6},
			{Key: "live", Title: "live bytes per held block", Unit: "B"},
		},
	}
}

const (
	decodeWorkers   = 64
	decodeSequences = 64 // of each worker
	decodePrompt    = 16 // blocks of one sequence before it grows
)

// runDecode appends one block to every sequence per round.
func runDecode(b *bencher) {
	rounds := b.choose(200, 50)
	b.inputs("%d workers x %d sequences, prompts of %d blocks, %d rounds of one block each", decodeWorkers, decodeSequences, decodePrompt, rounds)
	decodeOnce(b, "single", rounds, 1)
	decodeOnce(b, "step", rounds, decodeSequences)
}

func decodeLocal(worker, seq, pos int) uint64 {
	return oplist.Mix(uint64(worker)<<40 ^ uint64(seq)<<24 ^ uint64(pos) ^ 7<<56)
}

// decodeSequence returns the local hashes of a sequence's first blocks.
func decodeSequence(worker, seq, blocks int) (locals []uint64) {
	for pos := range blocks {
		locals = append(locals, decodeLocal(worker, seq, pos))
	}
	return locals
}

// decodeOnce sets the rate of stores for batches of that many events.
func decodeOnce(b *bencher, key string, rounds, events int) {
	a := newIndexArm(decodeWorkers)
	before := meter.TakeMemory()
	for w := range decodeWorkers {
		for s := range decodeSequences {
			locals := decodeSequence(w, s, decodePrompt)
			a.store(uint32(w), false, 0, locals, bench.Map(locals, oplist.Mix))
		}
	}
	var local, engine [1]uint64
	batch := func(w, from, pos int) {
		t := a.begin(uint32(w))
		for s := from; s < from+events; s++ {
			local[0] = decodeLocal(w, s, pos)
			engine[0] = oplist.Mix(local[0])
			bench.Check(t.Store(translate.Store{
				Tier: indexer.Device, HasParent: true, Parent: oplist.Mix(decodeLocal(w, s, pos-1)), Engines: engine[:],
				Content: blockhash.Content{Locals: local[:]},
			}).Err)
		}
		a.end(t, translate.Outcome{})
	}
	b.set(key, float64(rounds*decodeWorkers*decodeSequences)/b.profiled(func() {
		for r := range rounds {
			for w := range decodeWorkers {
				for from := 0; from < decodeSequences; from += events {
					batch(w, from, decodePrompt+r)
				}
			}
		}
	}))
	want := uint64(decodeWorkers * decodeSequences * (decodePrompt + rounds))
	if held, distinct := a.counts(); held != want || distinct != want {
		wrong("%d held, %d distinct, want %d", held, distinct, want)
	}
	b.set("live", livePerBlock(a, before.Growth()))
	for w := range decodeWorkers { // one complete sequence of each
		a.query(decodeSequence(w, w, decodePrompt+rounds))
		if rows := a.rows(); len(rows) != 1 || rows[0] != (reference.Row{Slot: indexer.Slot(w), Depth: uint32(decodePrompt + rounds)}) {
			wrong("a sequence of worker %d scores %v", w, rows)
		}
	}
	a.close()
}
