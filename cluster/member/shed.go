package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Memory limit (rule N8). An index that exceeds its limit does not drop blocks itself. Its node asks every
// ingest node to drop a fraction of the blocks in the partitions that it receives. The translators drop
// them, so that translators and owners stay consistent. The other owners of a partition lose the same blocks.
//
// A request is the fraction (float64) followed by a bitmap of partitions, both little-endian.

const (
	methodShed = "ingest.shed"
	// ShedPeriod is the interval at which a node checks its index against the memory limit.
	ShedPeriod = 250 * time.Millisecond
	// shedCooldown is how long further requests for a partition are ignored. Its owners reach their
	// limits at the same time, and each of them sends a request.
	shedCooldown = ShedPeriod * 4 / 5
)

var errShed = errors.New("malformed request for room")

// shedding enforces shedCooldown on an ingest node.
type shedding struct {
	mu struct {
		sync.Mutex
		last []time.Time // when blocks were last dropped, by partition
	}
}

// enforceMemoryLimit asks all ingest nodes to drop blocks whenever the index exceeds its limit.
func (m *Member) enforceMemoryLimit(ctx context.Context) error {
	t := time.NewTicker(ShedPeriod)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		}
		st := m.index.Stats()
		share := st.ShedShare()
		if share == 0 {
			continue
		}
		v := m.control.View()
		ingestNodes := map[string]shard.StripeSet{}
		for source, a := range v.Assignments {
			ingestNodes[a.Node] |= v.SourceStripe(source).Set()
		}
		cctx, cancel := context.WithTimeout(ctx, ShedPeriod)
		var wg sync.WaitGroup
		for name, stripes := range ingestNodes {
			req := make([]byte, 8+(len(v.Owners)+7)/8)
			binary.LittleEndian.PutUint64(req, math.Float64bits(share))
			for p := range v.Owners {
				if v.Received(uint32(p), m.cfg.Self.Name)&stripes != 0 {
					req[8+p/8] |= 1 << (p % 8)
				}
			}
			wg.Go(func() {
				if name != m.cfg.Self.Name && !m.alive(name) {
					return
				}
				if _, err := m.callMember(cctx, name, methodShed, m.serveShed, req); err != nil {
					m.log.Debug("cannot ask an ingest node to drop blocks; retrying", "reader", name, "error", err)
				}
			})
		}
		wg.Wait()
		cancel()
	}
}

// serveShed makes this node's ingest drop blocks for an owner that exceeds its memory limit.
func (m *Member) serveShed(_ context.Context, peer string, req []byte) ([]byte, error) {
	n := len(m.control.View().Owners)
	if len(req) != 8+(n+7)/8 {
		return nil, fmt.Errorf("%w: %d bytes", errShed, len(req))
	}
	share := math.Float64frombits(binary.LittleEndian.Uint64(req))
	if !(share > 0 && share <= 1) {
		return nil, fmt.Errorf("%w: share %v", errShed, share)
	}
	in := m.shed.take(req[8:], n, time.Now())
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
