package client

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/kvcluster/kvcluster/router/api"
)

// packedPause is how long an address gets JSON after it has refused a packed body, or tokens after it has refused
// hashes. A gateway may pass on a node's offer, and still refuse the request.
const packedPause = 30 * time.Second

// packing records whether an address accepts api.PackedQuery. The address gets JSON until it offers that type.
type packing struct {
	accepted atomic.Bool               // the next query is packed
	refused  atomic.Pointer[time.Time] // time of the latest 415; nil = never
}

// observe updates accepted from the Accept-Post header of a query response.
func (p *packing) observe(response http.Header) {
	offered := strings.Contains(response.Get("Accept-Post"), api.PackedQuery)
	if at := p.refused.Load(); at != nil && time.Since(*at) < packedPause {
		offered = false
	}
	p.accepted.Store(offered)
}

func (p *packing) refuse() {
	p.refused.Store(new(time.Now()))
	p.accepted.Store(false)
}

// pack encodes the query as api.PackedQuery, in two parts. Spaces align the second, so that a node need not copy it.
func (q Query) pack() (head, prompt []byte, err error) {
	prompt = littleEndian(q.Tokens)
	if q.Hashes != nil {
		prompt = littleEndian(q.Hashes)
	}
	q.Tokens = nil
	q.Hashes = nil
	fields, err := json.Marshal(q)
	padding := "       "[:-(4+len(fields))&7]
	head = binary.LittleEndian.AppendUint32(make([]byte, 0, len(fields)+12), uint32(len(fields)+len(padding)))
	return append(append(head, fields...), padding...), prompt, err
}

// littleEndian returns the memory of values, if that has the right byte order.
func littleEndian[T uint32 | uint64](values []T) []byte {
	if binary.NativeEndian.Uint16([]byte{1, 0}) == 1 {
		return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(values))), len(values)*int(unsafe.Sizeof(T(0))))
	}
	b, _ := binary.Append(nil, binary.LittleEndian, values) // integers always encode
	return b
}

// Blocks is a prompt's local hashes at one block size.
type Blocks struct {
	Size   int
	Hashes []uint64
}

// minHashedBlock is the smallest block whose tokens take more bytes than its hash.
const minHashedBlock = 3

// roundedBlocks is the length from which a prompt spares the nodes api.TailHeader: half a block is then under 2 % of it.
const roundedBlocks = 32

// errNeedsTokens means that a node has not confirmed the block size of a hashed query, whose scores may thus be wrong.
var errNeedsTokens = errors.New("the node needs the prompt's tokens")

// hashOffers records the api.BlockSizeHeader of one address. It only saves bytes: the node checks each hashed query.
type hashOffers struct {
	mu     sync.Mutex
	groups map[indexGroup]hashOffer
}

type hashOffer struct {
	blockSize int       // 0 = none
	refused   time.Time // see packedPause
}

// blockSize returns the size at which to hash a query, or 0.
func (h *hashOffers) blockSize(q *Query) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	offer := h.groups[indexGroup{q.Model, q.Group}]
	if time.Since(offer.refused) < packedPause {
		return 0
	}
	return offer.blockSize
}

// observe takes the response to a query, and returns errNeedsTokens if it must not be used. A server error is passed
// on, because a busy node must not get the costlier tokens.
func (h *hashOffers) observe(r *call, res response) error {
	if res.status >= http.StatusInternalServerError {
		return nil
	}
	size, _ := strconv.Atoi(res.header.Get(api.BlockSizeHeader)) // an invalid header offers nothing
	refused := r.blockSize != 0 && r.blockSize != size
	key := indexGroup{r.query.Model, r.query.Group}

	h.mu.Lock()
	defer h.mu.Unlock()
	offer := h.groups[key]
	if !refused && offer.blockSize == size {
		return nil
	}
	if h.groups == nil || len(h.groups) > maxTables {
		h.groups = map[indexGroup]hashOffer{}
	}
	offer.blockSize = size
	if refused {
		offer.refused = time.Now()
	}
	h.groups[key] = offer
	if refused {
		return errNeedsTokens
	}
	return nil
}

// withHashes returns a query with hashes in place of its tokens, if the address has offered that and they are smaller.
func (c *Client) withHashes(at uint32, r call) (_ call, ok bool) {
	if c.hashBlocks == nil || len(r.query.Tokens) == 0 {
		return r, false
	}
	size := c.hashOffers[at].blockSize(r.query)
	if size < minHashedBlock || len(r.query.Tokens) < size {
		return r, false
	}
	blocks := len(r.query.Tokens) / size
	if known := r.query.Hashed; known.Size != size || len(known.Hashes) < blocks {
		r.query.Hashed = Blocks{size, c.hashBlocks(*r.query, size)} // also for the next node
	}
	if len(r.query.Hashed.Hashes) < blocks {
		return r, false
	}
	q := *r.query
	q.Hashes = q.Hashed.Hashes[:blocks]
	q.Tokens = nil
	q.Multimodal = nil
	q.Salt = "" // the hashes include it, and the route refuses it

	header := http.Header{api.BlockSizeHeader: {strconv.Itoa(size)}}
	if blocks < roundedBlocks {
		header[api.TailHeader] = []string{strconv.Itoa(len(r.query.Tokens) % size)}
	}
	maps.Copy(header, r.header)
	r.header = header
	r.path = "/query_by_hash"
	r.query = &q
	r.blockSize = size
	return r, true
}
