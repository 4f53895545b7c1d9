package send

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// history generates valid random frames for one incarnation of a slot and records their effects. It is the
// test oracle for reads.
type history struct {
	name     wire.SlotIncarnation
	epoch    uint64
	rng      *rand.Rand
	seq      uint64
	replicas []*genReplica // by partition

	mu sync.Mutex // guards the contents of replicas
}

// genReplica is the expected content of one partition.
type genReplica struct {
	runs []*genRun // by number
	// held counts the live device-tier names of each path. changes records, for each path, the operations at
	// which it became held or stopped being held.
	held    map[string]int
	changes map[string][]change
	frames  []genFrame
	ops     int
}

type genRun struct {
	above   []uint64
	locals  []uint64
	tiers   []indexer.TierMask
	live    int // names in any tier
	emptied int // index of the frame that removed the run's last name
}

type change struct {
	op   int
	held bool
}

type genFrame struct {
	number uint64 // the writer's count for this frame, from 1
	ops    int    // operations up to and including this frame
}

func newHistory(name wire.SlotIncarnation, epoch uint64, partitions int, seed uint64) *history {
	h := &history{name: name, epoch: epoch, rng: rand.New(rand.NewPCG(seed, uint64(name.Slot)<<32|name.Incarnation))}
	for range partitions {
		h.replicas = append(h.replicas, &genReplica{held: map[string]int{}, changes: map[string][]change{}})
	}
	return h
}

func key(path []uint64) string {
	b := make([]byte, 0, 8*len(path))
	for _, l := range path {
		b = binary.LittleEndian.AppendUint64(b, l)
	}
	return string(b)
}

// prompts returns the paths that all slots share.
func prompts() (out [][]uint64) {
	for i := range uint64(4) {
		p := make([]uint64, 24)
		for d := range p {
			if p[d] = 100 + uint64(d); d >= 8 {
				p[d] = 1000*(i+1) + uint64(d)
			}
		}
		out = append(out, p)
	}
	return out
}

var allPrompts = prompts()

// next generates a frame for partition p. number is the writer's Written count after this frame. The frame is
// valid until the next call.
func (h *history) next(b *indexer.FrameBuilder, p indexer.PartitionID, number uint64) indexer.Frame {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.replicas[p]
	h.seq++
	b.Reset(indexer.Header{Group: h.name.Group, Partition: p, Slot: h.name.Slot, Incarnation: h.name.Incarnation, AssignmentEpoch: h.epoch, Sequence: h.seq})
	for n := 1 + h.rng.IntN(3); n > 0; n-- {
		switch v := h.rng.IntN(100); {
		case v < 50:
			h.store(b, c)
		case v < 88:
			h.ranges(b, c, indexer.OpDrop)
		case v < 97:
			h.ranges(b, c, indexer.OpClaim)
		case v < 99:
			t := indexer.Tier(h.rng.IntN(indexer.NumTiers))
			b.Clear(t)
			h.clear(c, t)
		default:
			h.clearAll(b, c)
		}
	}
	if b.NumOps() == 0 {
		h.store(b, c)
	}
	c.frames = append(c.frames, genFrame{number, c.ops})
	return b.Frame()
}

// wipe generates the last frame of an incarnation, which clears partition p.
func (h *history) wipe(b *indexer.FrameBuilder, p indexer.PartitionID, number uint64) indexer.Frame {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.replicas[p]
	b.Reset(indexer.Header{Group: h.name.Group, Partition: p, Slot: h.name.Slot, Incarnation: h.name.Incarnation, AssignmentEpoch: h.epoch, Sequence: h.seq})
	h.clearAll(b, c)
	c.frames = append(c.frames, genFrame{number, c.ops})
	return b.Frame()
}

// stray records that the fan-out dropped the latest frame of partition p, so it never counts as acknowledged.
func (h *history) stray(p indexer.PartitionID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.replicas[p]
	c.frames[len(c.frames)-1].number = ^uint64(0)
}

func (h *history) clearAll(b *indexer.FrameBuilder, c *genReplica) {
	b.Clear(indexer.AllTiers)
	h.clear(c, indexer.AllTiers)
}

// clear removes all names in tier t. A later frame may reuse the number of a run without live names.
func (h *history) clear(c *genReplica, t indexer.Tier) {
	for _, r := range c.runs {
		for pos := 0; pos < len(r.tiers) && r.live > 0; pos++ {
			for each := range indexer.Tier(indexer.NumTiers) {
				if t.Mask().Has(each) && r.tiers[pos].Has(each) {
					c.set(r, pos, each, false, len(c.frames))
				}
			}
		}
	}
	c.ops++
}

func (c *genReplica) set(r *genRun, pos int, t indexer.Tier, on bool, frame int) {
	if r.tiers[pos] != 0 {
		r.live--
	}
	if on {
		r.tiers[pos] |= t.Mask()
	} else {
		r.tiers[pos] &^= t.Mask()
	}
	if r.tiers[pos] != 0 {
		r.live++
	}
	if r.live == 0 {
		r.emptied = frame
	}
	if t != indexer.Device {
		return
	}
	k := key(r.above) + key(r.locals[:pos+1])
	before := c.held[k] > 0
	if on {
		c.held[k]++
	} else {
		c.held[k]--
	}
	if now := c.held[k] > 0; now != before {
		c.changes[k] = append(c.changes[k], change{c.ops + 1, now})
	}
}

// pick returns a run with live names.
func (h *history) pick(c *genReplica) (indexer.Run, *genRun) {
	var live []indexer.Run
	for k, r := range c.runs {
		if r.live > 0 {
			live = append(live, indexer.Run(k))
		}
	}
	if len(live) == 0 {
		return 0, nil
	}
	k := live[h.rng.IntN(len(live))]
	return k, c.runs[k]
}

func (h *history) tier() indexer.Tier {
	if h.rng.IntN(4) > 0 {
		return indexer.Device
	}
	return indexer.Tier(h.rng.IntN(indexer.NumTiers))
}

func (h *history) store(b *indexer.FrameBuilder, c *genReplica) {
	var run indexer.Run
	var start uint32
	var parent indexer.Parent
	var path []uint64
	k, r := h.pick(c)
	switch v := h.rng.IntN(10); {
	case r == nil || v < 4:
	case v < 7 && r.tiers[len(r.tiers)-1] != 0:
		run, start = k, uint32(len(r.locals))
		path = append(slices.Clone(r.above), r.locals...)
	default:
		pos := h.rng.IntN(len(r.locals))
		for r.tiers[pos] == 0 {
			pos = h.rng.IntN(len(r.locals))
		}
		parent = indexer.Parent{Kind: indexer.ParentName, Run: k, Pos: uint32(pos)}
		path = append(slices.Clone(r.above), r.locals[:pos+1]...)
	}
	if start == 0 {
		free := slices.IndexFunc(c.runs, func(old *genRun) bool { return old.live == 0 && old.emptied < len(c.frames) })
		if free < 0 {
			free, c.runs = len(c.runs), append(c.runs, nil)
		}
		run = indexer.Run(free)
		r = &genRun{above: path}
		c.runs[run] = r
	}
	content := h.content(path)
	tier := h.tier()
	locals, engines := b.Store(tier, run, start, parent, len(content))
	copy(locals, content)
	for i, l := range content {
		engines[i] = l*0x9e3779b97f4a7c15 + uint64(len(path)+i)
		r.locals, r.tiers = append(r.locals, l), append(r.tiers, 0)
		c.set(r, len(r.locals)-1, tier, true, len(c.frames))
	}
	c.ops++
}

// content returns blocks that extend path. If path is a prefix of a shared prompt, they follow that prompt.
func (h *history) content(path []uint64) []uint64 {
	n := 1 + h.rng.IntN(8)
	first := h.rng.IntN(len(allPrompts))
	for i := range allPrompts {
		p := allPrompts[(first+i)%len(allPrompts)]
		if len(path) < len(p) && slices.Equal(p[:len(path)], path) {
			return p[len(path):min(len(p), len(path)+n)]
		}
	}
	out := make([]uint64, 1+h.rng.IntN(2))
	for i := range out {
		out[i] = 1 + h.rng.Uint64N(3)
	}
	return out
}

func (h *history) ranges(b *indexer.FrameBuilder, c *genReplica, kind indexer.OpKind) {
	k, r := h.pick(c)
	if r == nil {
		return
	}
	tier := h.tier()
	from := h.rng.IntN(len(r.tiers))
	to := from + 1 + h.rng.IntN(len(r.tiers)-from)
	if h.rng.IntN(3) == 0 {
		from, to = 0, len(r.tiers)
	}
	any := false
	for pos := from; pos < to; pos++ {
		if r.tiers[pos] == 0 || r.tiers[pos].Has(tier) != (kind == indexer.OpDrop) {
			continue
		}
		// Use one range per position. The index's contract tests cover longer ranges.
		if any = true; kind == indexer.OpDrop {
			b.Drop(tier, indexer.MakeRange(k, pos, 1))
		} else {
			b.Claim(tier, indexer.MakeRange(k, pos, 1))
		}
		c.set(r, pos, tier, kind == indexer.OpClaim, len(c.frames))
	}
	if any {
		c.ops++
	}
}

// bounds returns the fewest and the most leading blocks of path that a correct read can report. acked is the
// number of frames acknowledged when the read began. Any later frame may or may not have been applied.
func (h *history) bounds(p indexer.PartitionID, path []uint64, acked uint64) (low, high int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.replicas[p]
	since := 0
	for _, f := range slices.Backward(c.frames) {
		if f.number <= acked {
			since = f.ops
			break
		}
	}
	low, high = -1, -1
	whole := key(path)
	for i := range path {
		// The states that count are the one at since and all later ones. A path starts as not held.
		always, mayHave, known := true, false, false
		for _, ch := range slices.Backward(c.changes[whole[:8*(i+1)]]) {
			always, mayHave = always && ch.held, mayHave || ch.held
			if known = ch.op <= since; known {
				break
			}
		}
		always = always && known
		if !always && low < 0 {
			low = i
		}
		if !mayHave {
			high = i
			break
		}
	}
	if high < 0 {
		high = len(path)
	}
	if low < 0 {
		low = len(path)
	}
	return low, high
}
