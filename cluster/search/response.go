package search

import (
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

type status uint8

const (
	statusOK       status = iota + 1
	statusNotOwner        // the node does not own the requested stripes at the response's map index
	statusNotReady        // the node is an owner, but its current process has not resynced the replicas yet
	numStatus      = iota + 1
)

// The flags in the first word of a response.
const (
	flagCurrent = 1 << (24 + iota)
	flagPaused
	flagOpen
)

// readResponse is one owner's response to a readRequest. Its slices are reused between reads.
type readResponse struct {
	status  status
	current bool            // the owner's lease confirmed its shard map after the read
	paused  bool            // the owner knew of a slow handover before the read; remote responses only
	age     time.Duration   // upper bound on the age of the owner's shard map; milliseconds on the wire
	index   uint64          // map index of the view that the owner read under, or of an equivalent one; see horizon
	except  shard.StripeSet // stripes that the response does not cover
	// unreadable has the live slots for which the owner has no readable replica. The requester must
	// discard the results for them.
	unreadable indexer.SlotSet

	scores indexer.Sets         // kindScore
	open   bool                 // decoded responses: the owner's scores.Open was not empty
	slots  indexer.SlotSet      // scratch space for encoding and decoding
	table  indexer.Table        // likewise
	states []indexer.BlockState // kindExplain: one for each block
	path   []uint64             // kindPath
}

// appendResponse appends the encoded response to a request of kind k.
func appendResponse(b []byte, k kind, a *readResponse) []byte {
	head := wireVersion | uint64(k)<<8 | uint64(a.status)<<16
	if a.current {
		head |= flagCurrent
	}
	if a.paused {
		head |= flagPaused
	}
	if k == kindScore && len(a.scores.Open) > 0 {
		head |= flagOpen
	}
	head |= uint64(min(a.age.Milliseconds(), math.MaxUint32)) << 32
	b = appendWords(b, head, a.index)
	if a.status != statusOK {
		return b
	}
	b = appendSet(appendWords(b, uint64(a.except)), a.unreadable)
	switch k {
	case kindScore:
		return appendResult(b, a)
	case kindExplain:
		b = appendWords(b, uint64(len(a.states)))
		for _, s := range a.states {
			x := byte(s.Tiers & (1<<indexer.NumTiers - 1))
			if s.Known {
				x |= 1 << 4
			}
			if s.Evicted {
				x |= 1 << 5
			}
			b = append(b, x)
		}
		for len(b)%8 != 0 {
			b = append(b, 0)
		}
	case kindPath:
		b = appendWords(appendWords(b, uint64(len(a.path))), a.path...)
	}
	return b
}

// decodeResponse decodes the response to q into a, reusing a's slices.
// It fails if the response is malformed or inconsistent with q.
func decodeResponse(b []byte, q *readRequest, a *readResponse) error {
	r := decoder{b: b}
	head := r.word()
	a.status = status(head >> 16)
	a.current = head&flagCurrent != 0
	a.paused = head&flagPaused != 0
	a.open = head&flagOpen != 0
	a.age = time.Duration(head>>32) * time.Millisecond
	a.index = r.word()
	a.empty()
	matchesRequest := uint8(head) == wireVersion && kind(head>>8) == q.kind
	knownStatus := a.status != 0 && a.status < numStatus
	knownFlags := uint8(head>>24) < 1<<3 && (!a.open || q.kind == kindScore)
	if !matchesRequest || !knownStatus || !knownFlags {
		return fmt.Errorf("%w: response header %#x for a request of kind %d", errWire, head, q.kind)
	}
	if a.status == statusOK {
		r.body(q, a)
	}
	if r.bad || len(r.b) != 0 {
		return fmt.Errorf("%w: response of %d bytes for a request of kind %d", errWire, len(b), q.kind)
	}
	return nil
}

// body decodes what follows the map index.
func (r *decoder) body(q *readRequest, a *readResponse) {
	a.except = shard.StripeSet(r.word())
	r.bad = r.bad || a.except == shard.AllStripes
	r.set(&a.unreadable)
	switch q.kind {
	case kindScore:
		r.result(q, a)
	case kindExplain:
		r.states(q, a)
	case kindPath:
		r.path(q, a)
	}
}

func (r *decoder) path(q *readRequest, a *readResponse) {
	n := r.word()
	hashes := r.take(n)
	if n > uint64(len(q.query.Locals)) {
		r.bad = true
	}
	for i := range len(hashes) / 8 {
		a.path = append(a.path, word(hashes, i))
	}
}

func (r *decoder) states(q *readRequest, a *readResponse) {
	n := r.word()
	if n != uint64(len(q.query.Locals)) {
		r.bad = true
		return
	}
	body := r.take((n + 7) / 8)
	if body == nil {
		return
	}
	for _, x := range body[n:] {
		r.bad = r.bad || x != 0
	}
	for _, x := range body[:n] {
		r.bad = r.bad || x >= 1<<6
		a.states = append(a.states, indexer.BlockState{Tiers: indexer.TierMask(x & 15), Known: x&(1<<4) != 0, Evicted: x&(1<<5) != 0})
	}
}
