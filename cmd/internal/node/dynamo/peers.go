package dynamo

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// A front end that misses deadPings pings in a row loses its records, at most 2.5 s after it failed.
const (
	pingEvery   = 250 * time.Millisecond
	pingTimeout = time.Second
	deadPings   = 2
)

// peer is what pings have shown about the front end at one address.
type peer struct {
	missed  int       // pings in a row
	reached bool      // it has responded since its records were last removed
	removed time.Time // when they were, unless it has responded since
}

// observe records a ping, and reports whether to remove the peer's records. A live front end restores them. If it
// is merely unreachable from here, they are therefore removed at most once, and only if it was reachable before or
// its host refuses the connection.
func (p *peer) observe(err error) (dead bool) {
	if err == nil {
		*p = peer{reached: true}
		return false
	}
	p.missed++
	return p.missed >= deadPings && (p.reached || p.removed.IsZero() && errors.Is(err, syscall.ECONNREFUSED))
}

// watchPeers removes the records of dead front ends, which would fail their share of all requests until they expire.
func (f *FrontEnd) watchPeers(ctx context.Context) {
	peers := map[string]*peer{}
	every(ctx, pingEvery, func() {
		records, own := f.fleet.Load().peers, f.cfg.Address.String()
		for address := range peers {
			if records[address] == nil && time.Since(peers[address].removed) > keepGroups {
				delete(peers, address)
			}
		}
		// Without a record of its own, this process may be the one that is cut off, and could remove the last record.
		if records[own] == nil || len(records) == 1 {
			return
		}
		results := f.ping(ctx, records)
		if results[own] != nil || ctx.Err() != nil {
			return
		}
		for address, err := range results {
			if peers[address] == nil {
				peers[address] = &peer{}
			}
			if p := peers[address]; p.observe(err) && f.remove(ctx, address, records[address], err) {
				*p = peer{removed: time.Now()}
			}
		}
	})
}

// ping pings all addresses at once, except those that this process must not connect to.
func (f *FrontEnd) ping(ctx context.Context, records map[string][]registry.Key) map[string]error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	results := map[string]error{}
	var mu sync.Mutex
	var pings sync.WaitGroup
	for address := range records {
		at, err := netip.ParseAddrPort(address)
		if err != nil || at != f.cfg.Address && f.cfg.MayRespond != nil && f.cfg.MayRespond(at.Addr()) != nil {
			continue
		}
		pings.Go(func() {
			err := plane.Ping(ctx, address)
			if err != nil && ctx.Err() != nil {
				err = os.ErrDeadlineExceeded
			}
			mu.Lock()
			defer mu.Unlock()
			results[address] = err
		})
	}
	pings.Wait()
	return results
}

func (f *FrontEnd) remove(ctx context.Context, address string, keys []registry.Key, cause error) bool {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	for _, key := range keys {
		if err := f.backend.Remove(ctx, key); err != nil {
			f.faults.note(faultPeer, "cannot remove the record of the dead front end at %s, so requests fail until it expires: %v", address, err)
			return false
		}
	}
	f.log.Warn("removed the records of a front end that does not respond", "address", address, "error", cause)
	return true
}
