package pacedfleet

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Conversation is what a worker holds of one conversation, in blocks after the system prompt.
type Conversation struct {
	Worker int
	// Of its Stored blocks, the first Held are in some tier, and the first Device on the device.
	// For a hybrid model, both end at a checkpoint.
	Stored, Held, Device int
	Begun, Grown         time.Time // its first and its latest store

	start int
}

// Conversations returns those of worker i, oldest first. It includes the last one that was evicted completely.
func (f *Fleet) Conversations(i int) (out []Conversation) {
	w := f.workers[i]
	widest := &w.cache
	if f.HostCapacity > 0 {
		widest = &w.host
	}
	for _, r := range append([]request{widest.evicted}, widest.cached...) {
		if r.stored > 0 {
			out = append(out, Conversation{Worker: i, Stored: r.stored, Held: f.Group.resumable(r, r.held), Begun: r.begun, Grown: r.grown, start: r.start})
		}
	}
	for k, r := range w.cached {
		out[len(out)-len(w.cached)+k].Device = f.Group.resumable(r, r.held)
	}
	return out
}

// AppendTokens appends the shared tokens and the stored blocks of a conversation.
func (f *Fleet) AppendTokens(to []uint32, c Conversation) []uint32 {
	return append(append(to, f.tokens[:f.SharedTokens()]...), f.tokens[c.start:][:c.Stored*f.PageSize]...)
}

// AppendNewestHashes appends the local hashes of the request that worker i is serving.
func (f *Fleet) AppendNewestHashes(to []uint64, i int) []uint64 {
	r := f.workers[i].newest()
	to = blockhash.AppendTokens(to, f.tokens[:f.SharedTokens()], f.PageSize, blockhash.Seed)
	return blockhash.AppendTokens(to, f.tokens[r.start:][:r.stored*f.PageSize], f.PageSize, blockhash.Seed)
}

// Warm fills the caches of worker i without publishing, so that only a dump has its blocks. It needs Config.Dynamo.
func (f *Fleet) Warm(i int) {
	f.warming = true
	for !f.Full(i) {
		f.Prefill(i)
	}
	f.warming = false
	f.TrimReplay(i, 1)
}

// TrimReplay leaves only the latest n batches in the replay buffer of worker i. A cache that was filled
// with few, large batches would otherwise fit in that buffer, as no real one does.
func (f *Fleet) TrimReplay(i, n int) {
	if d := f.workers[i].dynamo; d != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.recent = slices.Clone(d.recent[max(0, len(d.recent)-n):])
	}
	if h := f.workers[i].history; h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.kept.trim(n)
	}
}

// Sequence returns the sequence number that a node reports for worker i once it has read everything.
// ok is false before the first batch.
func (f *Fleet) Sequence(i int) (sequence uint64, ok bool) {
	w := f.workers[i]
	if w.dynamo != nil {
		return w.dynamo.last, w.sequence > 0
	}
	return w.sequence - 1, w.sequence > 0
}
