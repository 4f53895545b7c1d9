package dynamo

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// An indexer that misses deadPings pings in a row loses its records, at most 2.5 s after it failed.
const (
	pingEvery   = 250 * time.Millisecond
	pingTimeout = time.Second
	deadPings   = 2
)

// peer is what pings have shown about the indexer at one address.
type peer struct {
	missed  int       // pings in a row
	reached bool      // it has responded since its records were last removed
	removed time.Time // when they were, unless it has responded since
}

// observe records a ping, and reports whether to remove the peer's records. A live query server restores them. If it
// is merely unreachable from here, they are therefore removed at most once, and only if it was reachable before or
// its host refuses the connection. Dynamo's indexer never restores its record, so for it both must hold.
func (p *peer) observe(err error, ours bool) (dead bool) {
	if err == nil {
		*p = peer{reached: true}
		return false
	}
	p.missed++
	refused := errors.Is(err, syscall.ECONNREFUSED)
	switch {
	case p.missed < deadPings:
		return false
	case ours:
		return p.reached || p.removed.IsZero() && refused
	}
	return p.reached && refused
}

// watchedBy returns the records that a query server may remove. A shadow changes nothing that a frontend reads.
func (f *fleet) watchedBy(id uint64) map[process][]entry {
	watched := map[process][]entry{}
	for who, records := range f.processes {
		for _, e := range records {
			self, present := f.indexers[e.group()].server(id)
			if e.Endpoint == registry.PresenceEndpoint || present && !self.Note.State.Shadow() {
				watched[who] = append(watched[who], e)
			}
		}
	}
	return watched
}

// watchPeers removes the records of dead indexers, which would fail their share of all requests until they expire.
func (q *QueryServer) watchPeers(ctx context.Context) {
	peers := map[process]*peer{}
	every(ctx, pingEvery, func() {
		records := q.fleet.Load().watchedBy(q.id)
		own := process{q.cfg.Address.String(), true}
		for who := range peers {
			if records[who] == nil && time.Since(peers[who].removed) > keepGroups {
				delete(peers, who)
			}
		}
		// Without a record of its own, this process may be the one that is cut off, and could remove the last record.
		if records[own] == nil || len(records) == 1 {
			return
		}
		results := q.ping(ctx, slices.Collect(maps.Keys(records)))
		if results[own] != nil || ctx.Err() != nil {
			return
		}
		for who, err := range results {
			if peers[who] == nil {
				peers[who] = &peer{}
			}
			if p := peers[who]; p.observe(err, who.ours) && q.remove(ctx, who.address, records[who], err) {
				*p = peer{removed: time.Now()}
			}
		}
	})
}

// ping pings all addresses at once, except those that this process must not connect to.
func (q *QueryServer) ping(ctx context.Context, processes []process) map[process]error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	results := map[process]error{}
	var mu sync.Mutex
	var pings sync.WaitGroup
	for _, who := range processes {
		at, err := netip.ParseAddrPort(who.address)
		if err != nil || at != q.cfg.Address && q.cfg.MayRespond != nil && q.cfg.MayRespond(at.Addr()) != nil {
			continue
		}
		pings.Go(func() {
			err := who.ping(ctx)
			if err != nil && ctx.Err() != nil {
				err = os.ErrDeadlineExceeded
			}
			mu.Lock()
			defer mu.Unlock()
			results[who] = err
		})
	}
	pings.Wait()
	return results
}

// ping only connects to Dynamo's indexer, which has no request for the purpose.
func (p process) ping(ctx context.Context) error {
	if p.ours {
		return plane.Ping(ctx, p.address)
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", p.address)
	if err == nil {
		conn.Close()
	}
	return err
}

func (q *QueryServer) remove(ctx context.Context, address string, records []entry, cause error) bool {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	// Presence records go last. The others would look orphaned meanwhile, and each crash could leave one more.
	presence := filter(records, func(e entry) bool { return e.Endpoint == registry.PresenceEndpoint })
	others := filter(records, func(e entry) bool { return e.Endpoint != registry.PresenceEndpoint })
	for _, e := range slices.Concat(others, presence) {
		if err := q.backend.Replace(ctx, e.key, e.Record, nil); err != nil {
			q.faults.note(faultPeer, "cannot remove the record of the dead indexer at %s, so requests fail until it expires: %v", address, err)
			return false
		}
	}
	q.log.Warn("removed the records of an indexer that does not respond", "address", address, "error", cause)
	return true
}
