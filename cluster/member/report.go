package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
)

// methodReport takes a reportRequest and returns a memberReport, both in msgpack.
const methodReport = "member.report"

type reportRequest struct {
	// Stripes asks for memberReport.Stripes, which takes a round trip to every lane.
	Stripes bool `msgpack:"Stripes,omitempty"`
}

// memberReport is what a member says about itself: its memory, its load, and the sizes of its stripes.
type memberReport struct {
	// Memory describes the same blocks as Stripes, if those were requested.
	Memory budget.Usage `msgpack:"Memory"`
	// Unmeasured is set until the member has sampled its memory.
	Unmeasured bool `msgpack:"Unmeasured,omitempty"`
	// Stripes is decoded by decodeStripes.
	Stripes []byte `msgpack:"Stripes,omitempty"`
	// InSync is set if Stripes was counted while the member's replicas lacked no worker.
	InSync bool `msgpack:"InSync,omitempty"`
	// Load is the result of reporterDeps.Load.
	Load []byte `msgpack:"Load,omitempty"`
}

// reporterDeps holds the dependencies of a reporter. All are required.
type reporterDeps struct {
	Peers  *peers.Directory
	Index  indexer.Index
	Fanout *send.Fanout
	// Memory returns the latest sample of this node's memory, and whether there is one.
	Memory func() (_ budget.Usage, sampled bool)
	// Load describes the machine's CPU and network, or returns nil. The program that runs the member encodes it.
	Load func() []byte
}

// reporter makes this node's report, and fetches those of the others. It is safe for concurrent use.
type reporter struct {
	deps   reporterDeps
	writes writeRates
	search atomic.Pointer[search.Search] // nil until Serve
}

// newReporter returns a reporter that responds to other members only after Serve.
func newReporter(deps reporterDeps) *reporter {
	r := &reporter{deps: deps}
	r.writes.sampledAt = time.Now()
	r.writes.rates = map[stripeKey]float64{}
	return r
}

// Serve registers the RPC handler. s says which replicas are out of sync.
func (r *reporter) Serve(s *search.Search) {
	r.search.Store(s)
	r.deps.Peers.Handle(methodReport, r.serve)
}

// Fetch returns a member's report without its stripes.
func (r *reporter) Fetch(ctx context.Context, name string) (memberReport, error) {
	return r.fetch(ctx, name, reportRequest{})
}

// FetchWithStripes returns a member's whole report.
func (r *reporter) FetchWithStripes(ctx context.Context, name string) (memberReport, error) {
	return r.fetch(ctx, name, reportRequest{Stripes: true})
}

func (r *reporter) fetch(ctx context.Context, name string, req reportRequest) (out memberReport, err error) {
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

func (r *reporter) serve(ctx context.Context, peer string, encoded []byte) ([]byte, error) {
	var req reportRequest
	if err := state.Unmarshal(encoded, &req); err != nil {
		return nil, fmt.Errorf("request for a report from %s: %w", peer, err)
	}
	own, err := r.own(ctx, req)
	if err != nil {
		return nil, err
	}
	return msgpack.Marshal(own)
}

func (r *reporter) own(ctx context.Context, req reportRequest) (out memberReport, err error) {
	usage, sampled := r.deps.Memory()
	out = memberReport{Memory: usage, Unmeasured: !sampled, Load: r.deps.Load()}
	if !req.Stripes {
		return out, nil
	}
	if s := r.search.Load(); s != nil { // before the count, because a resync may end during it
		out.InSync = s.UnreadableSlots() == 0
	}
	out.Stripes, err = r.encodeStripes(ctx)
	if err != nil {
		return memberReport{}, err
	}
	out.Memory = r.withCurrentIndex(usage)
	return out, nil
}

// withCurrentIndex corrects a sample for resyncs that have arrived since.
func (r *reporter) withCurrentIndex(sample budget.Usage) budget.Usage {
	index := r.deps.Index.Stats()
	return sample.With(int64(index.UsedBytes())-int64(sample.Index), 0)
}

var errStripes = errors.New("malformed usage report")

// stripeKey is partition*shard.Stripes+stripe.
type stripeKey uint64

func stripeKeyOf(partition uint32, s shard.Stripe) stripeKey {
	return stripeKey(partition)*shard.Stripes + stripeKey(s)
}

// Split returns the partition and the stripe.
func (k stripeKey) Split() (uint32, shard.Stripe) {
	return uint32(k / shard.Stripes), shard.Stripe(k % shard.Stripes)
}

// stripeUsage is one node's use of one stripe of a partition. It is encoded as three uvarints.
type stripeUsage struct {
	Key  stripeKey
	Held uint64 // blocks in the node's index
	Rate uint64 // words per second that its ingest writes
}

// encodeStripes lists the stripes that this node holds or writes.
func (r *reporter) encodeStripes(ctx context.Context) (out []byte, err error) {
	slotStripes := r.deps.Peers.View().SlotStripes()
	replicas, err := r.deps.Index.ReplicaBlocks(ctx)
	if err != nil {
		return nil, err
	}
	stripes := r.writes.sample(r.deps.Fanout)
	for _, replica := range replicas {
		set := slotStripes.Of(uint32(replica.Group), uint32(replica.Slot))
		if set == 0 {
			continue
		}
		key := stripeKeyOf(uint32(replica.Partition), set.First())
		stripe := stripes[key]
		stripe.Held += uint64(replica.Blocks)
		stripes[key] = stripe
	}
	for key, stripe := range stripes {
		out = binary.AppendUvarint(out, uint64(key))
		out = binary.AppendUvarint(out, stripe.Held)
		out = binary.AppendUvarint(out, stripe.Rate)
	}
	return out, nil
}

// decodeStripes decodes memberReport.Stripes in a cluster with the given number of partitions.
func decodeStripes(b []byte, partitions int) (out []stripeUsage, err error) {
	for len(b) > 0 {
		var fields [3]uint64
		for i := range fields {
			n, size := binary.Uvarint(b)
			if size <= 0 {
				return nil, fmt.Errorf("%w: entry %d is truncated", errStripes, len(out))
			}
			fields[i] = n
			b = b[size:]
		}
		if p := fields[0] / shard.Stripes; p >= uint64(partitions) {
			return nil, fmt.Errorf("%w: partition %d of %d", errStripes, p, partitions)
		}
		out = append(out, stripeUsage{Key: stripeKey(fields[0]), Held: fields[1], Rate: fields[2]})
	}
	return out, nil
}

// rateWindow is the time constant of write rates: long enough to average over requests.
const rateWindow = 30 * time.Second

// writeRates is a moving average of what this node's ingest writes to each stripe. mu guards its fields.
type writeRates struct {
	mu        sync.Mutex
	sampledAt time.Time
	rates     map[stripeKey]float64 // words per second
}

// sample folds the writes since the last call into the average. It returns stripes that have only their Rate.
func (w *writeRates) sample(writer *send.Fanout) map[stripeKey]stripeUsage {
	w.mu.Lock()
	defer w.mu.Unlock()
	if elapsed := time.Since(w.sampledAt); elapsed > 0 {
		w.sampledAt = w.sampledAt.Add(elapsed)
		kept := math.Exp(-elapsed.Seconds() / rateWindow.Seconds())
		for key := range w.rates {
			w.rates[key] *= kept
		}
		writer.TakeWritten(func(p uint32, s shard.Stripe, words uint64) {
			w.rates[stripeKeyOf(p, s)] += (1 - kept) * float64(words) / elapsed.Seconds()
		})
	}
	stripes := map[stripeKey]stripeUsage{}
	for key, rate := range w.rates {
		if rate < 1 {
			delete(w.rates, key)
		} else {
			stripes[key] = stripeUsage{Rate: uint64(rate)}
		}
	}
	return stripes
}
