package client

import (
	"encoding/binary"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// packedPause is how long an address gets JSON after it has refused a packed body. Behind a load
// balancer, old and new nodes share an address during an upgrade.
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

// packedBodies holds buffers for pack, because fresh memory costs a long prompt more than its encoding.
var packedBodies = sync.Pool{New: func() any { return new([]byte) }}

// pack encodes the query as api.PackedQuery. It reuses the memory of b.
func (q Query) pack(b []byte) ([]byte, error) {
	tokens, hashes := q.Tokens, q.Hashes
	q.Tokens, q.Hashes = nil, nil
	fields, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	b = slices.Grow(b[:0], 4+len(fields)+4*len(tokens)+8*len(hashes))
	b = append(binary.LittleEndian.AppendUint32(b, uint32(len(fields))), fields...)
	for _, token := range tokens {
		b = binary.LittleEndian.AppendUint32(b, token)
	}
	for _, hash := range hashes {
		b = binary.LittleEndian.AppendUint64(b, hash)
	}
	return b, nil
}
