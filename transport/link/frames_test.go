package link

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// TestFrameQueue compares the queue with a plain list of payloads, which it must not share memory with.
func TestFrameQueue(t *testing.T) {
	testtier.System.Require(t)
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		q := frameQueue{memory: &blocks{}}
		var want [][]byte
		var bytesHeld int64
		for step := range 2000 {
			if rng.IntN(100) < 45+10*(step/500%2) {
				size := rng.IntN(600)
				if rng.IntN(50) == 0 {
					size = rng.IntN(3 * blockBytes)
				}
				payload := make([]byte, size)
				for i := range payload {
					payload[i] = byte(step + i)
				}
				want = append(want, bytes.Clone(payload))
				q.push(payload, clock(step))
				clear(payload)
				bytesHeld += int64(size) + retainedOverhead
			} else if len(want) > 0 {
				if got := q.pop(); got != len(want[0]) {
					t.Fatalf("seed %d step %d: popped %d bytes, want %d", seed, step, got, len(want[0]))
				}
				bytesHeld -= int64(len(want[0])) + retainedOverhead
				want = want[1:]
			}
			if q.len() != len(want) || q.bytes != bytesHeld {
				t.Fatalf("seed %d step %d: %d frames of %d bytes, want %d of %d", seed, step, q.len(), q.bytes, len(want), bytesHeld)
			}
			if len(want) == 0 {
				continue
			}
			i := rng.IntN(len(want))
			j := i + 1 + rng.IntN(min(len(want)-i, 30))
			var wire []byte
			for _, p := range want[i:j] {
				wire = append(binary.AppendUvarint(wire, uint64(len(p))), p...)
			}
			if got := bytes.Join(q.appendRuns(nil, i, j), nil); !bytes.Equal(got, wire) {
				t.Fatalf("seed %d step %d: frames %d to %d of %d differ", seed, step, i, j, len(want))
			}
		}
	}
}

// A queue that is drained regularly reuses its memory, and yields one part per block.
func TestFrameQueueReusesMemory(t *testing.T) {
	q := frameQueue{memory: &blocks{}}
	payload := make([]byte, 200)
	var parts [][]byte
	cycle := func() {
		for range 3 * blockBytes / 2 / len(payload) { // two blocks
			q.push(payload, 0)
		}
		parts = q.appendRuns(parts[:0], 0, q.len())
		for q.len() > 0 {
			q.pop()
		}
	}
	cycle()
	// Without reuse there would be 4 allocations. The race detector makes sync.Pool drop some items.
	if n := testing.AllocsPerRun(1000, cycle); n >= 2 {
		t.Errorf("%g allocations", n)
	}
	if len(parts) != 2 {
		t.Errorf("%d parts, want one for each of 2 blocks", len(parts))
	}
}
