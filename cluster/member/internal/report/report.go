// Package report lets a member describe itself to the others: its memory, its load, and the sizes of its stripes.
package report

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// methodReport takes a request and returns a Report, both in msgpack.
const methodReport = "member.report"

type request struct {
	// Stripes asks for Report.Stripes, which takes a round trip to every lane.
	Stripes bool `msgpack:"Stripes,omitempty"`
}

// Report is what a member says about itself.
type Report struct {
	// Memory describes the same blocks as Stripes, if those were requested.
	Memory budget.Usage `msgpack:"Memory"`
	// Unmeasured is set until the member has sampled its memory.
	Unmeasured bool `msgpack:"Unmeasured,omitempty"`
	// Stripes is decoded by DecodeStripes.
	Stripes []byte `msgpack:"Stripes,omitempty"`
	// InSync is set if Stripes was counted while the member's replicas lacked no worker. Release 1.1 never sets it.
	InSync bool `msgpack:"InSync,omitempty"`
	// Load is the result of Deps.Load.
	Load []byte `msgpack:"Load,omitempty"`
}

// Deps holds the dependencies of a Reporter. All are required.
type Deps struct {
	Peers  *peers.Directory
	Index  indexer.Index
	Fanout *send.Fanout
	// Memory returns the latest sample of this node's memory, and whether there is one.
	Memory func() (_ budget.Usage, sampled bool)
	// Load describes the machine's CPU and network, or returns nil. The program that runs the member encodes it.
	Load func() []byte
}

// Reporter makes this node's report, and fetches those of the others. It is safe for concurrent use.
type Reporter struct {
	deps   Deps
	writes writeRates
	search atomic.Pointer[search.Search] // nil until Serve
}

// New returns a Reporter that responds to other members only after Serve.
func New(deps Deps) *Reporter {
	r := &Reporter{deps: deps}
	r.writes.sampledAt = time.Now()
	r.writes.rates = map[StripeKey]float64{}
	return r
}

// Serve registers the RPC handler. s says which replicas are out of sync.
func (r *Reporter) Serve(s *search.Search) {
	r.search.Store(s)
	r.deps.Peers.Handle(methodReport, r.serve)
}

// Fetch returns a member's report without its stripes.
func (r *Reporter) Fetch(ctx context.Context, name string) (Report, error) {
	return r.fetch(ctx, name, request{})
}

// FetchWithStripes returns a member's whole report.
func (r *Reporter) FetchWithStripes(ctx context.Context, name string) (Report, error) {
	return r.fetch(ctx, name, request{Stripes: true})
}

func (r *Reporter) fetch(ctx context.Context, name string, req request) (out Report, err error) {
	if name == r.deps.Peers.Self() {
		return r.own(ctx, req)
	}
	encoded, err := msgpack.Marshal(req)
	if err != nil {
		return out, err
	}
	response, err := r.deps.Peers.Call(ctx, name, methodReport, encoded)
	if err != nil {
		return out, err
	}
	err = state.Unmarshal(response, &out)
	return out, err
}

func (r *Reporter) serve(ctx context.Context, peer string, encoded []byte) ([]byte, error) {
	var req request
	if err := state.Unmarshal(encoded, &req); err != nil {
		return nil, fmt.Errorf("request for a report from %s: %w", peer, err)
	}
	own, err := r.own(ctx, req)
	if err != nil {
		return nil, err
	}
	return msgpack.Marshal(own)
}

func (r *Reporter) own(ctx context.Context, req request) (out Report, err error) {
	usage, sampled := r.deps.Memory()
	out = Report{Memory: usage, Unmeasured: !sampled, Load: r.deps.Load()}
	if !req.Stripes {
		return out, nil
	}
	if s := r.search.Load(); s != nil { // before the count, because a resync may end during it
		out.InSync = s.UnreadableSlots() == 0
	}
	out.Stripes, err = r.encodeStripes(ctx)
	if err != nil {
		return Report{}, err
	}
	out.Memory = r.withCurrentIndex(usage)
	return out, nil
}

// withCurrentIndex corrects a sample for resyncs that have arrived since.
func (r *Reporter) withCurrentIndex(sample budget.Usage) budget.Usage {
	index := r.deps.Index.Stats()
	return sample.With(int64(index.UsedBytes())-int64(sample.Index), 0)
}
