package memory

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A full node does not drop blocks itself (rule N8). It asks its feeders, the ingest nodes that write to it, for the
// sizes of their ranks' caches, and then tells them a limit for each cache. The translators drop the blocks, so that
// they stay consistent with the owners. The other owners of a partition lose the same blocks.
//
// A request is a little-endian argument of 64 bits, followed by a partitionSet.

const (
	methodCacheSizes  = "ingest.cache_sizes"  // the response has each rank's blocks in 64 bits
	methodLimitCaches = "ingest.limit_caches" // the argument is in blocks
	// These are the same for dead workers. Release 1.1 rejects them, so its workers all share one limit.
	methodDeadSizes = "ingest.dead_cache_sizes"
	methodLimitDead = "ingest.limit_dead_caches"
	// feederTimeout limits one request. A slower feeder still drops its blocks.
	feederTimeout = time.Second
)

var errShed = errors.New("malformed request to drop blocks")

// partitionSet is a bitmap.
type partitionSet []byte

func (s partitionSet) has(p indexer.PartitionID) bool {
	return int(p/8) < len(s) && s[p/8]>>(p%8)&1 != 0
}

func parseShed(req []byte, partitions int) (arg uint64, set partitionSet, err error) {
	if len(req) != 8+(partitions+7)/8 {
		return 0, nil, fmt.Errorf("%w: %d bytes", errShed, len(req))
	}
	return binary.LittleEndian.Uint64(req), bytes.Clone(req[8:]), nil
}

// Limiter is both ends of these RPCs. It is safe for concurrent use.
type Limiter struct {
	peers  *peers.Directory
	ingest *stream.Manager
	index  indexer.Index
	log    *slog.Logger
}

// NewLimiter returns a Limiter that drops blocks when other owners request it.
func NewLimiter(directory *peers.Directory, manager *stream.Manager, index indexer.Index, log *slog.Logger) *Limiter {
	l := &Limiter{peers: directory, ingest: manager, index: index, log: log}
	l.serveCaches(methodCacheSizes, methodLimitCaches, manager.CacheSizes, manager.LimitCaches)
	l.serveCaches(methodDeadSizes, methodLimitDead, manager.DeadCacheSizes, manager.LimitDeadCaches)
	return l
}

// Run has blocks dropped whenever this node exceeds its budget or its index's limit, until ctx is done.
func (l *Limiter) Run(ctx context.Context) error {
	l.ingest.KeepBudget(ctx, l.index, l.dropExcess)
	return nil
}

func (l *Limiter) dropExcess(ctx context.Context, e budget.Excess) {
	v := l.peers.View()
	feeders := l.feeders(v, e.OfProcess)
	withDead := feeders
	if !slices.ContainsFunc(v.Catalog.Workers(), hasDeadRank) { // a slow feeder would delay each further request
		withDead = nil
	}
	e.Free(l.caches(ctx, feeders, methodCacheSizes, methodLimitCaches), l.caches(ctx, withDead, methodDeadSizes, methodLimitDead))
}

func hasDeadRank(w catalog.Worker) bool {
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool { return r.Condition == catalog.Dead })
}

// caches returns the feeders' ranks that a pair of methods reaches.
func (l *Limiter) caches(ctx context.Context, feeders map[string]partitionSet, sizesMethod, limitMethod string) budget.Caches {
	return budget.Caches{
		Sizes: func() []uint64 { return l.askFeeders(ctx, feeders, sizesMethod, 0) },
		Limit: func(blocks uint64) { l.askFeeders(ctx, feeders, limitMethod, blocks) },
	}
}

// feeders returns the partitions that each live ingest node writes to this node. With translators, this node's own
// entry has all partitions.
func (l *Limiter) feeders(v *state.View, translators bool) map[string]partitionSet {
	self := l.peers.Self()
	stripes := map[string]shard.StripeSet{}
	for _, m := range v.Members {
		for stripe, sources := range v.Workload(m.Name).ByStripe {
			if sources > 0 {
				stripes[m.Name] |= shard.Stripe(stripe).Set()
			}
		}
	}
	out := map[string]partitionSet{}
	for name := range stripes {
		if name != self && !l.peers.Alive(name) {
			continue
		}
		set := make(partitionSet, (len(v.Owners)+7)/8)
		for p := range v.Owners {
			if translators && name == self || v.Received(uint32(p), self)&stripes[name] != 0 {
				set[p/8] |= 1 << (p % 8)
			}
		}
		out[name] = set
	}
	return out
}

// askFeeders sends one request to each feeder, and returns the numbers in all responses.
func (l *Limiter) askFeeders(ctx context.Context, feeders map[string]partitionSet, method string, arg uint64) (numbers []uint64) {
	ctx, cancel := context.WithTimeout(ctx, feederTimeout)
	defer cancel()
	responses := peers.AskAll(slices.Collect(maps.Keys(feeders)), func(name string) ([]byte, error) {
		req := binary.LittleEndian.AppendUint64(nil, arg)
		req = append(req, feeders[name]...)
		response, err := l.peers.Call(ctx, name, method, req)
		if err != nil {
			l.log.Debug("cannot ask an ingest node to drop blocks; retrying", "reader", name, "error", err)
		}
		return response, err
	})
	for _, response := range responses {
		for ; len(response) >= 8; response = response[8:] {
			numbers = append(numbers, binary.LittleEndian.Uint64(response))
		}
	}
	return numbers
}

// partitionFilter selects partitions.
type partitionFilter = func(indexer.PartitionID) bool

// serveCaches registers the other end of Limiter.caches.
func (l *Limiter) serveCaches(
	sizesMethod, limitMethod string,
	sizes func(context.Context, partitionFilter) []uint64,
	limit func(context.Context, uint64, partitionFilter),
) {
	l.peers.Handle(sizesMethod, func(ctx context.Context, _ string, req []byte) ([]byte, error) {
		_, set, err := parseShed(req, len(l.peers.View().Owners))
		if err != nil {
			return nil, err
		}
		return binary.Append(nil, binary.LittleEndian, sizes(ctx, set.has))
	})
	l.peers.Handle(limitMethod, func(ctx context.Context, _ string, req []byte) ([]byte, error) {
		blocks, set, err := parseShed(req, len(l.peers.View().Owners))
		if err == nil {
			limit(ctx, blocks, set.has)
		}
		return nil, err
	})
}
