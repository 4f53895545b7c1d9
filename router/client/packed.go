package client

import (
	"encoding/binary"
	"encoding/json"
	"net/http"
	"strings"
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
