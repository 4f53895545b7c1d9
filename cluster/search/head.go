package search

import (
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Most owners of a striped partition hold only the start of a prompt. The first request to each owner
// therefore carries only a prefix of the hashes, the head. Owners that match all of it get the whole prompt.
const (
	// headHashes is the longest head (16 KiB). A read without concurrent remote reads uses it, because
	// a second round trip would take longer than sending the extra bytes.
	headHashes = 2048
	// minHeadHashes is the shortest head. A shorter one saves little compared with the fixed cost of an RPC.
	minHeadHashes = 128
)

// headSizes learns, for a busy node, the head that about one owner in nine matches. Partitions have
// different system prompts, so each has its own size, stored as the excess over minHeadHashes.
// Racing updates may be lost.
type headSizes [256]atomic.Uint32

func (h *headSizes) of(p indexer.PartitionID) *atomic.Uint32 { return &h[int(p)%len(h)] }

// choose returns how many hashes of a query to send first, or 0 for all.
func (h *headSizes) choose(q *indexer.Query, busy bool) uint32 {
	if head := minHeadHashes + h.of(q.Partition).Load(); busy && len(q.Locals) > 2*int(head) {
		return head
	}
	if len(q.Locals) > headHashes {
		return headHashes
	}
	return 0
}

// note records whether an owner matched all of a head.
func (h *headSizes) note(p indexer.PartitionID, matched bool) {
	head := minHeadHashes + h.of(p).Load()
	if matched {
		head += head / 16
	} else {
		head -= head / 128
	}
	h.of(p).Store(min(max(head, minHeadHashes), headHashes) - minHeadHashes)
}

// startsWithHead reports whether the owner of some stripes of a striped partition may get only a head.
func (f *remoteRead) startsWithHead(stripes shard.StripeSet) bool {
	return f.x.req.kind == kindScore && stripes&f.deep == 0 && !f.likelyDeep(stripes)
}

// likelyDeep reports whether the owner of some stripes should get the whole prompt at once. A long prompt usually
// continues a conversation, which this last owner has if no other does. A wrong guess costs less than an RPC.
func (f *remoteRead) likelyDeep(stripes shard.StripeSet) bool {
	n := len(f.x.req.query.Locals)
	lastOwner := stripes == f.x.pending
	fewHeadsLong := n > headHashes && n <= 4*headHashes
	return lastOwner && fewHeadsLong && !reaches(f.x.local.scores.Scores, headHashes)
}
