package state

import (
	"errors"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Result is the outcome of a command, equal on every node.
type Result struct {
	Index   uint64            `msgpack:"Index"` // Raft index at which the command was first applied
	Code    Code              `msgpack:"Code"`
	Text    string            `msgpack:"Text"`            // error message for the operator if Code is not OK
	Retired []catalog.Retired `msgpack:"Retired"`         // slots that this command ended
	Job     uint64            `msgpack:"Job"`             // for Begin: the ID of the new job
	Parts   []Result          `msgpack:"Parts,omitempty"` // for a batch: the result of each command, in order
}

// Code is the kind of outcome.
type Code uint8

// The codes; each stands for a sentinel error.
const (
	OK Code = iota
	Refused
	Unknown
	Conflict
	NotFound
	Invalid
	Exhausted
)

var sentinels = [...]error{
	OK: nil, Refused: ErrRefused, Unknown: ErrUnknown, Conflict: catalog.ErrConflict,
	NotFound: catalog.ErrNotFound, Invalid: catalog.ErrInvalid, Exhausted: catalog.ErrExhausted,
}

// Err returns the outcome as an error that wraps its sentinel, or nil.
func (r Result) Err() error {
	if r.Code == OK {
		return nil
	}
	return &resultError{r}
}

type resultError struct{ r Result }

func (e *resultError) Error() string { return e.r.Text }
func (e *resultError) Unwrap() error { return sentinels[e.r.Code] }

func codeOf(err error) Code {
	for c := OK + 1; int(c) < len(sentinels); c++ {
		if errors.Is(err, sentinels[c]) {
			return c
		}
	}
	return Refused
}

// maxResults bounds the result cache. A command that is retried after this many others is applied again.
// Proposers stop retrying long before that.
const maxResults = 4096

// resultCache holds the results of recent commands for deduplication. It is part of the snapshot.
type resultCache struct {
	Order []([16]byte)        `msgpack:"Order"` // command IDs, oldest first
	ByID  map[[16]byte]Result `msgpack:"ByID"`
}

func (d *resultCache) find(id [16]byte) (Result, bool) {
	if id == ([16]byte{}) {
		return Result{}, false
	}
	r, ok := d.ByID[id]
	return r, ok
}

func (d *resultCache) add(id [16]byte, r Result) {
	if id == ([16]byte{}) {
		return
	}
	if d.ByID == nil {
		d.ByID = map[[16]byte]Result{}
	}
	d.ByID[id] = r
	d.Order = append(d.Order, id)
	if len(d.Order) > maxResults {
		delete(d.ByID, d.Order[0])
		d.Order = d.Order[1:]
	}
}
