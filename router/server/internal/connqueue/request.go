package connqueue

import (
	"bytes"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
)

// request is what the first bytes of a connection show. A wrong guess changes only the place in the queue.
type request uint8

const (
	nothingYet    request = iota // too few bytes have arrived
	statedQuery                  // with api.TimeoutHeader
	unstatedQuery                // without it
	encrypted                    // any request over TLS
	otherRequest
)

// headBytes covers the headers of a usual query.
const headBytes = 1024

const handshakeRecord = 0x16 // the first byte of TLS

var (
	queryStart  = []byte("POST /query")
	timeoutName = []byte(api.TimeoutHeader + ":")
)

func requestOf(head []byte) request {
	switch {
	case bytes.HasPrefix(head, queryStart):
	case bytes.HasPrefix(queryStart, head):
		return nothingYet
	case head[0] == handshakeRecord:
		return encrypted
	default:
		return otherRequest
	}
	headers, _, _ := bytes.Cut(head, []byte("\r\n\r\n"))
	for line := range bytes.Lines(headers) {
		if len(line) >= len(timeoutName) && bytes.EqualFold(line[:len(timeoutName)], timeoutName) {
			return statedQuery
		}
	}
	return unstatedQuery
}

// within reports whether a ration has a place for the request. An encrypted one may be either kind of query.
func (r request) within(ration gate.Ration) bool {
	after := r.spend(ration)
	return after != ration && min(after.Stated, after.Unstated) >= 0
}

// spend returns what the request leaves of a ration.
func (r request) spend(ration gate.Ration) gate.Ration {
	if r == statedQuery || r == encrypted {
		ration.Stated--
	}
	if r == unstatedQuery || r == encrypted {
		ration.Unstated--
	}
	return ration
}
