package member

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/budget"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport/link"
)

// A full node does not drop blocks itself (rule N8). It asks its feeders, the ingest nodes that write to it, for the
// sizes of their ranks' caches, and then tells them a limit for each cache. The translators drop the blocks, so that
// they stay consistent with the owners. The other owners of a partition lose the same blocks.
//
// A request is a little-endian argument of 64 bits, followed by a partitionSet.

const (
	methodCacheSizes  = "ingest.cache_sizes"  // the response has each rank's blocks in 64 bits
	methodLimitCaches = "ingest.limit_caches" // the argument is in blocks
	methodShed        = "ingest.shed"         // before protocol 11; the argument is the fraction to drop, as a float64
	// feederTimeout limits one request. A slower feeder still drops its blocks.
	feederTimeout = time.Second
	// ShedPeriod is the interval at which a node checks its index against the memory limit.
	ShedPeriod = budget.LimitPeriod
	// shedCooldown is how long further requests of methodShed for a partition are ignored. Its owners reach
	// their limits at the same time, and each of them sends a request.
	shedCooldown = ShedPeriod * 4 / 5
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

// shedding enforces shedCooldown on an ingest node.
type shedding struct {
	mu struct {
		sync.Mutex
		last []time.Time // when blocks were last dropped, by partition
	}
}

// enforceMemoryLimit has blocks dropped whenever the node exceeds its budget or its index's limit.
func (m *Member) enforceMemoryLimit(ctx context.Context) error {
	m.node.Ingest().KeepBudget(ctx, m.index, m.dropExcess)
	return nil
}

func (m *Member) dropExcess(ctx context.Context, e budget.Excess) {
	v := m.control.View()
	feeders := m.feeders(v, e.OfProcess)
	if !v.Supports(state.Protocol11) {
		m.askFeeders(ctx, feeders, methodShed, m.serveShed, math.Float64bits(e.Share))
		m.wait(ctx, ShedPeriod) // the response does not wait for the effect
		return
	}
	if limit, ok := e.CacheLimit(m.askFeeders(ctx, feeders, methodCacheSizes, m.serveCacheSizes, 0)); ok {
		m.askFeeders(ctx, feeders, methodLimitCaches, m.serveLimitCaches, limit)
	}
}

// feeders returns the partitions that each live ingest node writes to this node. With translators, this node's own
// entry has all partitions.
func (m *Member) feeders(v *state.View, translators bool) map[string]partitionSet {
	self, stripes := m.cfg.Self.Name, map[string]shard.StripeSet{}
	for source, a := range v.Assignments {
		stripes[a.Node] |= v.SourceStripe(source).Set()
	}
	out := map[string]partitionSet{}
	for name := range stripes {
		if name != self && !m.alive(name) {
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
func (m *Member) askFeeders(ctx context.Context, feeders map[string]partitionSet, method string, local link.CallHandler, arg uint64) (numbers []uint64) {
	ctx, cancel := context.WithTimeout(ctx, feederTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for name, set := range feeders {
		wg.Go(func() {
			res, err := m.callMember(ctx, name, method, local, append(binary.LittleEndian.AppendUint64(nil, arg), set...))
			if err != nil {
				m.log.Debug("cannot ask an ingest node to drop blocks; retrying", "reader", name, "error", err)
			}
			mu.Lock()
			defer mu.Unlock()
			for ; len(res) >= 8; res = res[8:] {
				numbers = append(numbers, binary.LittleEndian.Uint64(res))
			}
		})
	}
	wg.Wait()
	return numbers
}

func (m *Member) serveCacheSizes(ctx context.Context, _ string, req []byte) ([]byte, error) {
	_, set, err := parseShed(req, len(m.control.View().Owners))
	if err != nil {
		return nil, err
	}
	return binary.Append(nil, binary.LittleEndian, m.node.Ingest().CacheSizes(ctx, set.has))
}

func (m *Member) serveLimitCaches(ctx context.Context, _ string, req []byte) ([]byte, error) {
	blocks, set, err := parseShed(req, len(m.control.View().Owners))
	if err == nil {
		m.node.Ingest().LimitCaches(ctx, blocks, set.has)
	}
	return nil, err
}

// serveShed makes this node's ingest drop blocks for an owner that exceeds its memory limit.
func (m *Member) serveShed(_ context.Context, peer string, req []byte) ([]byte, error) {
	n := len(m.control.View().Owners)
	arg, set, err := parseShed(req, n)
	if err != nil {
		return nil, err
	}
	share := math.Float64frombits(arg)
	if !(share > 0 && share <= 1) {
		return nil, fmt.Errorf("%w: share %v", errShed, share)
	}
	in := m.shed.take(set, n, time.Now())
	if in == nil {
		return nil, nil
	}
	m.log.Debug("an owner is over its memory limit and requests dropping blocks", "owner", peer, "share", share)
	m.node.Ingest().Shed(share, func(p indexer.PartitionID) bool { return int(p) < len(in) && in[p] })
	return nil, nil
}

// take returns the partitions in the bitmap set that are not in their cooldown, and starts it for them.
// It returns nil if there are none. n is the number of partitions.
func (s *shedding) take(set []byte, n int, now time.Time) (in []bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.last == nil {
		s.mu.last = make([]time.Time, n)
	}
	for p := range n {
		if set[p/8]>>(p%8)&1 == 0 || now.Sub(s.mu.last[p]) < shedCooldown {
			continue
		}
		if in == nil {
			in = make([]bool, n)
		}
		in[p], s.mu.last[p] = true, now
	}
	return in
}
