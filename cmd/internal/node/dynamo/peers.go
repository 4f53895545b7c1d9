package dynamo

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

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

// watchPeers removes the records of dead indexers, which would fail their share of all requests until they expire.
func (q *QueryServer) watchPeers(ctx context.Context) {
	peers := map[process]*peer{}
	every(ctx, pingEvery, func() {
		records, own := q.fleet.Load().processes, process{q.cfg.Address.String(), true}
		for who := range peers {
			if records[who] == nil && time.Since(peers[who].removed) > keepGroups {
				delete(peers, who)
			}
		}
		// Without a record of its own, this process may be the one that is cut off, and could remove the last record.
		if records[own] == nil || len(records) == 1 {
			return
		}
		results := q.ping(ctx, records)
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
func (q *QueryServer) ping(ctx context.Context, records map[process][]entry) map[process]error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	results := map[process]error{}
	var mu sync.Mutex
	var pings sync.WaitGroup
	for who := range records {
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
	for _, e := range records {
		if err := q.backend.Replace(ctx, e.key, e.Record, nil); err != nil {
			q.faults.note(faultPeer, "cannot remove the record of the dead indexer at %s, so requests fail until it expires: %v", address, err)
			return false
		}
	}
	q.log.Warn("removed the records of an indexer that does not respond", "address", address, "error", cause)
	return true
}
