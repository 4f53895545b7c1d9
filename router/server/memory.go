package server

import (
	"errors"
	"math/bits"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// MemoryBudget is the memory that a process has for requests. It must be safe for concurrent use.
type MemoryBudget interface {
	// Share returns the bytes that one kind of request may hold now.
	Share() int64
	// Add reports bytes that were admitted, or released if negative.
	Add(bytes int64)
}

const (
	// freeBytes of a body or response need no admission. A connection takes about as much anyway.
	freeBytes = 32 << 10
	// largeBody is the size in bytes above which a body counts against Config.MaxLargeBodies.
	largeBody = 256 << 10
	// hugeBody separates the longest prompts from those of about 100,000 tokens.
	hugeBody = 1 << 20
	// bodyFactor estimates the memory of a request from its body, until that is parsed.
	bodyFactor = 3
	// aloneShares is how many shares a request may take while it is alone in its kind.
	aloneShares = 4
	// The memory per block of a query (its hash, and a message to another node), an explanation and a dump.
	queriedBlockBytes   = 16
	explainedBlockBytes = 256
	dumpedBlockBytes    = 40
	// A dump holds at most maxDumpedRanks. Those after the first take at most dumpReadAhead bytes, and
	// 1/readAheadDivisor of the share, so that they do not crowd out other dumps.
	maxDumpedRanks   = 8
	dumpReadAhead    = 4 << 20
	readAheadDivisor = 8
	// maxPooledResponse limits the buffer that a call keeps for later requests.
	maxPooledResponse = 1 << 20
)

// Each kind of memory has its own quota, so that small queries never wait for large ones.
const (
	smallBodies = iota
	largeBodies
	hugeBodies
	responses
	dumps // and explanations
	memoryKinds
)

var memoryKindNames = [memoryKinds]string{"small_body", "large_body", "huge_body", "response", "dump"}

// sizeClass stands for bodies of up to freeBytes<<sizeClass bytes. Each has its own pools. Otherwise small requests
// would keep the buffers of a past burst of large ones alive.
type sizeClass int

const sizeClasses = 9 // up to MaxQueryBody

func classOf(bytes int64) sizeClass {
	return sizeClass(bits.Len64(uint64(max(bytes-1, 0) / freeBytes)))
}

func (s sizeClass) bytes() int64 { return freeBytes << s }

func (s sizeClass) kind() int {
	switch {
	case s.bytes() <= largeBody:
		return smallBodies
	case s.bytes() <= hugeBody:
		return largeBodies
	}
	return hugeBodies
}

// requestMemory admits and pools the memory of a Router's requests.
type requestMemory struct {
	budget   MemoryBudget // nil = no limit
	quotas   [memoryKinds]quota.Quota
	refused  [memoryKinds]atomic.Uint64
	outgrown quota.Quota            // bodies without a length that wait for a later kind
	large    quota.Quota            // counts large bodies instead of bytes
	dumping  atomic.Int32           // the number of admitted dumps
	bodies   [sizeClasses]sync.Pool // *bodyMemory
	tokens   [sizeClasses]sync.Pool // *tokenMemory
	requests [sizeClasses]sync.Pool // *query.Request
}

func (m *requestMemory) init(budget MemoryBudget) {
	m.budget = budget
	if budget != nil {
		for kind := range m.quotas {
			m.quotas[kind].Account = budget.Add
		}
		m.outgrown.Account = budget.Add
	}
	for class := range sizeClass(sizeClasses) {
		// The spare byte lets a read find the end of a body that fills its class.
		m.bodies[class].New = func() any { return &bodyMemory{make([]byte, class.bytes()+1)} }
		m.tokens[class].New = func() any { return &tokenMemory{} }
		m.requests[class].New = func() any { return &query.Request{} }
	}
}

func (m *requestMemory) emptyBody(class sizeClass) *bodyMemory {
	b := m.bodies[class].Get().(*bodyMemory)
	b.raw = b.raw[:0]
	return b
}

// CollectMetrics implements metric.Source.
func (m *requestMemory) CollectMetrics(out metric.Sink) {
	for kind, name := range memoryKindNames {
		out.Counter("kvcluster_memory_refusals_total", "Requests that received 503 because the memory for their kind was in use.",
			m.refused[kind].Load(), "kind", name)
	}
}

var errNoMemory = errors.New("the node has too little free memory for a request of this size; try another node, or raise its memory budget")

// grow adds bytes to a grant of some kind, which will hold at most full bytes. Bodies that may outgrow their
// kind, and then wait in it, leave a quarter to the others.
func (c *call) grow(grant *quota.Grant, kind int, bytes, full int64, mayOutgrow bool, timeout time.Duration) error {
	m := &c.router.memory
	if m.budget == nil {
		return nil
	}
	err := errNoMemory
	if share := m.budget.Share(); full/aloneShares <= share {
		need := quota.Need{Bytes: bytes, Full: full, Limit: max(share, full)}
		if mayOutgrow {
			need.Cap = max(share/4*3, full)
		}
		err = grant.Grow(c.r.Context(), need, timeout)
	}
	if err != nil && !errors.Is(err, quota.ErrDropped) {
		m.refused[kind].Add(1)
	}
	return err
}

// refusalOf returns the response to an error of grow.
func (c *call) refusalOf(err error) *apiError {
	if errors.Is(err, quota.ErrBusy) {
		return c.refuseAsBusy("other requests of this size use the memory for requests; try again, or raise the node's memory budget")
	}
	return &apiError{status: http.StatusServiceUnavailable, text: err.Error()}
}

// refuseAsBusy returns the response to a request whose memory others use. Queries load all nodes alike, so Envoy is
// told not to repeat one. It has no api.OverloadedHeader, which would make clients hold back small queries too.
func (c *call) refuseAsBusy(text string) *apiError {
	if c.route.query {
		c.w.Header()[envoyRateLimited] = overloaded
	}
	return &apiError{status: http.StatusServiceUnavailable, text: text}
}

// admit replaces a grant of the call. A call that has one may wait only for a later kind, which excludes deadlocks.
func (c *call) admit(grant **quota.Grant, kind int, bytes int64, timeout time.Duration) *apiError {
	if c.router.memory.budget == nil {
		return nil
	}
	next := c.router.memory.quotas[kind].NewGrant(nil, nil)
	if err := c.grow(next, kind, bytes, bytes, false, timeout); err != nil {
		return c.refusalOf(err)
	}
	(*grant).Release()
	*grant = next
	return nil
}

// chargePrompt corrects the estimate for a parsed request.
func (c *call) chargePrompt(p *query.Prompt, blockSize uint32) {
	bytes := c.bodyBytes() + int64(p.Blocks(blockSize))*queriedBlockBytes
	c.input.Resize(bytes + c.req.HashBytes())
}

// admitResponse accounts for a response while the client reads it. It does not wait, because that would hold the
// memory too.
func (c *call) admitResponse(bytes int) *apiError {
	if bytes <= freeBytes || c.output.Bytes() > 0 {
		c.output.Resize(int64(bytes))
		return nil
	}
	return c.admit(&c.output, responses, int64(bytes), 0)
}

// dumpWindow decides how many ranks a dump holds at a time. Reading a small rank mostly waits for other nodes and for
// the index's lanes, so a dump reads several at once.
type dumpWindow struct {
	largest   int64 // bytes of the largest rank so far
	readAhead int64 // bytes for the ranks after the first
}

func (w *dumpWindow) include(blocks uint64) {
	w.largest = max(w.largest, int64(blocks)*dumpedBlockBytes)
}

func (w *dumpWindow) ranks() int { return int(min(1+w.readAhead/max(w.largest, 1), maxDumpedRanks)) }

// admitDump waits for the memory of the ranks that a dump holds at a time.
func (c *call) admitDump() (dumpWindow, *apiError) {
	w := dumpWindow{readAhead: dumpReadAhead}
	if budget := c.router.memory.budget; budget != nil {
		w.readAhead = min(w.readAhead, budget.Share()/readAheadDivisor)
	}
	sized := 0
	for _, s := range c.router.cluster.Streams() {
		blocks := slices.Max(s.Held[:])
		w.include(blocks)
		if blocks > 0 || s.State == StreamActive { // during a failover, a rank seems empty
			sized++
		}
	}
	if sized < c.router.cluster.View().NumRanks() { // the other ranks may be large
		w.readAhead = 0
	}
	return w, c.admit(&c.output, dumps, 2*dumpChunk+int64(w.ranks())*w.largest, c.router.cfg.QueueTimeout)
}

// newRequest sets c.req to an empty request.
func (c *call) newRequest() *query.Request {
	c.req = c.router.memory.requests[c.class].Get().(*query.Request)
	c.req.Reset()
	return c.req
}
