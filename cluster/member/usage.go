package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// A node reports its usage as three uvarints for each stripe that has any:
// partition*shard.Stripes+stripe, held blocks, and words per second that its ingest writes.

var errUsage = errors.New("malformed usage report")

// stripeKey is partition*shard.Stripes+stripe.
type stripeKey uint64

func keyOf(partition uint32, s shard.Stripe) stripeKey {
	return stripeKey(partition)*shard.Stripes + stripeKey(s)
}

func (k stripeKey) split() (uint32, shard.Stripe) {
	return uint32(k / shard.Stripes), shard.Stripe(k % shard.Stripes)
}

type stripeUsage struct {
	key        stripeKey
	held, rate uint64
}

// rateWindow is the time constant of write rates: long enough to average over requests.
const rateWindow = 30 * time.Second

// writeRates is a moving average of what this node's ingest writes to each stripe.
type writeRates struct {
	mu    sync.Mutex
	at    time.Time             // time of the last sample; guarded by mu
	rates map[stripeKey]float64 // words per second; guarded by mu
}

// sampleWrites folds the writes since the last call into the average, and visits the result.
func (m *Member) sampleWrites(visit func(stripeKey, uint64)) {
	w := &m.sizes.writes
	w.mu.Lock()
	defer w.mu.Unlock()
	if elapsed := time.Since(w.at); elapsed > 0 {
		w.at = w.at.Add(elapsed)
		kept := math.Exp(-elapsed.Seconds() / rateWindow.Seconds())
		for k := range w.rates {
			w.rates[k] *= kept
		}
		m.fanout.TakeWritten(func(p uint32, s shard.Stripe, words uint64) {
			w.rates[keyOf(p, s)] += (1 - kept) * float64(words) / elapsed.Seconds()
		})
	}
	for k, rate := range w.rates {
		if rate < 1 {
			delete(w.rates, k)
		} else {
			visit(k, uint64(rate))
		}
	}
}

// countHeld visits the blocks that this node holds, by stripe. It may visit a stripe several times.
func (m *Member) countHeld(ctx context.Context, visit func(stripeKey, uint64)) error {
	v := m.control.View()
	if counter, ok := m.index.(indexer.ReplicaCounter); ok {
		sizes, err := counter.ReplicaBlocks(ctx)
		stripes := v.SlotStripes()
		for _, r := range sizes {
			if s := stripes.Of(uint32(r.Group), uint32(r.Slot)); s != 0 {
				visit(keyOf(uint32(r.Partition), s.First()), uint64(r.Blocks))
			}
		}
		return err
	}
	blocks := make([]uint64, len(v.Owners))
	if err := m.index.PartitionBlocks(ctx, blocks); err != nil {
		return err
	}
	var used shard.StripeSet
	for _, src := range v.Catalog.Sources() {
		used |= v.SourceStripe(src.ID).Set()
	}
	for p, left := range blocks {
		for stripes := used & v.Owned(uint32(p), m.cfg.Self.Name); stripes != 0; stripes &= stripes - 1 {
			part := left / uint64(stripes.Len())
			visit(keyOf(uint32(p), stripes.First()), part)
			left -= part
		}
	}
	return nil
}

// serveSizes reports this node's usage.
func (m *Member) serveSizes(ctx context.Context, _ string, _ []byte) (out []byte, err error) {
	usage := map[stripeKey]stripeUsage{}
	if err := m.countHeld(ctx, func(k stripeKey, n uint64) { usage[k] = stripeUsage{held: usage[k].held + n} }); err != nil {
		return nil, err
	}
	m.sampleWrites(func(k stripeKey, rate uint64) { usage[k] = stripeUsage{held: usage[k].held, rate: rate} })
	for k, u := range usage {
		out = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(out, uint64(k)), u.held), u.rate)
	}
	return out, nil
}

func decodeUsage(b []byte, partitions int) (out []stripeUsage, err error) {
	for len(b) > 0 {
		var fields [3]uint64
		for i := range fields {
			n, size := binary.Uvarint(b)
			if size <= 0 {
				return nil, fmt.Errorf("%w: entry %d is truncated", errUsage, len(out))
			}
			fields[i], b = n, b[size:]
		}
		if p := fields[0] / shard.Stripes; p >= uint64(partitions) {
			return nil, fmt.Errorf("%w: partition %d of %d", errUsage, p, partitions)
		}
		out = append(out, stripeUsage{stripeKey(fields[0]), fields[1], fields[2]})
	}
	return out, nil
}

// sumUsage combines the reports of the members that responded. before is the previous result, or nil.
func sumUsage(v *state.View, reports map[string][]stripeUsage, before *Sizes, stripeFrom uint64) *Sizes {
	out := &Sizes{At: time.Now(), Members: map[string][]uint64{}, Partitions: make([]uint64, len(v.Owners)), held: plan.ByStripe{}}
	rates := plan.ByStripe{}
	for name, report := range reports {
		out.Members[name] = make([]uint64, len(v.Owners))
		for _, u := range report {
			p, s := u.key.split()
			out.Members[name][p] += u.held
			if u.rate > 0 {
				rates.Of(p)[s] += u.rate
			}
			if u.held > 0 && v.Owned(p, name).Has(s) {
				out.held.Of(p)[s] = max(out.held.Of(p)[s], u.held)
			}
		}
	}
	if before != nil {
		for p, held := range before.held {
			unknown := shard.AllStripes
			for name := range reports {
				unknown &^= v.Owned(p, name)
			}
			for s := range unknown.All() {
				out.held.Of(p)[s] = held[s]
			}
		}
	}
	for p, held := range out.held {
		for _, n := range held {
			out.Partitions[p] += n
		}
	}
	out.loads = plan.NewLoads(len(v.Owners), out.held, rates, stripeFrom)
	return out
}
