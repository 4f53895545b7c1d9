package report

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/shard"
)

var errStripes = errors.New("malformed usage report")

// StripeKey is partition*shard.Stripes+stripe.
type StripeKey uint64

func keyOf(partition uint32, s shard.Stripe) StripeKey {
	return StripeKey(partition)*shard.Stripes + StripeKey(s)
}

// Split returns the partition and the stripe.
func (k StripeKey) Split() (uint32, shard.Stripe) {
	return uint32(k / shard.Stripes), shard.Stripe(k % shard.Stripes)
}

// Stripe is one node's use of one stripe of a partition. It is encoded as three uvarints.
type Stripe struct {
	Key  StripeKey
	Held uint64 // blocks in the node's index
	Rate uint64 // words per second that its ingest writes
}

// encodeStripes lists the stripes that this node holds or writes.
func (r *Reporter) encodeStripes(ctx context.Context) (out []byte, err error) {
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
		key := keyOf(uint32(replica.Partition), set.First())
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

// DecodeStripes decodes Report.Stripes in a cluster with the given number of partitions.
func DecodeStripes(b []byte, partitions int) (out []Stripe, err error) {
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
		out = append(out, Stripe{Key: StripeKey(fields[0]), Held: fields[1], Rate: fields[2]})
	}
	return out, nil
}

// rateWindow is the time constant of write rates: long enough to average over requests.
const rateWindow = 30 * time.Second

// writeRates is a moving average of what this node's ingest writes to each stripe. mu guards its fields.
type writeRates struct {
	mu        sync.Mutex
	sampledAt time.Time
	rates     map[StripeKey]float64 // words per second
}

// sample folds the writes since the last call into the average. It returns stripes that have only their Rate.
func (w *writeRates) sample(writer *send.Fanout) map[StripeKey]Stripe {
	w.mu.Lock()
	defer w.mu.Unlock()
	if elapsed := time.Since(w.sampledAt); elapsed > 0 {
		w.sampledAt = w.sampledAt.Add(elapsed)
		kept := math.Exp(-elapsed.Seconds() / rateWindow.Seconds())
		for key := range w.rates {
			w.rates[key] *= kept
		}
		writer.TakeWritten(func(p uint32, s shard.Stripe, words uint64) {
			w.rates[keyOf(p, s)] += (1 - kept) * float64(words) / elapsed.Seconds()
		})
	}
	stripes := map[StripeKey]Stripe{}
	for key, rate := range w.rates {
		if rate < 1 {
			delete(w.rates, key)
		} else {
			stripes[key] = Stripe{Rate: uint64(rate)}
		}
	}
	return stripes
}
