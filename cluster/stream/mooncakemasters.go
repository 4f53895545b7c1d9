package stream

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A pool has one master, or several of which one is the leader. A standby publishes nothing, and refuses requests for
// its state. The source therefore subscribes to the master that answers those requests.

// MooncakePort is a master's HTTP port by default.
const MooncakePort = 9003

const addPoolURL = "register the pool again with --pool-url, which is its master's metrics port"

// masterAddress has the event endpoint and the HTTP address of one master.
type masterAddress struct{ endpoint, url string }

// identity says whether the server at an HTTP address is the master that publishes the events. An address that is not
// registered is a guess, and on a host with several pools it may reach another pool's master.
type identity uint8

const (
	certain   identity = iota // the address is registered, or the server's count of batches has matched the stream
	presumed                  // the address is the default port of the publisher's host
	inherited                 // as presumed, and the previous ingest node did not doubt the address
	mistaken                  // the server's count has differed, so it is another pool's master
)

// masters is the part of a reload that knows where the master is.
type masters struct {
	all      []masterAddress // the registered one first
	current  int
	identity identity
	seek     time.Time // the earliest next search for the leader
}

// masterAddresses returns the addresses of a pool's master and standbys, or nil if no HTTP address is known. An HTTP
// address that is not registered has the host of the master's event endpoint, so it needs no permission beyond that
// endpoint's.
func masterAddresses(r catalog.Registration, defaultPort uint16) (all []masterAddress) {
	base, err := url.Parse(r.PoolURL)
	if r.PoolURL == "" && defaultPort != 0 && r.MayBeReloaded() {
		base = &url.URL{Scheme: "http", Host: ":" + strconv.Itoa(int(defaultPort))}
	}
	if err != nil || base.Host == "" {
		return nil
	}
	for i, endpoint := range append([]string{r.Endpoint}, r.Standbys()...) {
		u := *base
		if i > 0 || r.PoolURL == "" {
			address, isTCP := strings.CutPrefix(endpoint, "tcp://")
			host, _, err := net.SplitHostPort(address)
			if !isTCP || err != nil || strings.ContainsAny(host, "@/?#") { // in a URL, those would name another host
				return all
			}
			u.Host = strings.TrimSuffix(net.JoinHostPort(host, base.Port()), ":")
		}
		all = append(all, masterAddress{endpoint, u.String()})
	}
	return all
}

// followMasters applies the addresses of the pool's registration, which can change in place.
func (p *mooncakePool) followMasters() {
	sl := p.sl
	if sl.Reg.Registration == p.registered {
		return
	}
	p.registered = sl.Reg.Registration
	all := masterAddresses(p.registered, sl.src.loop.cfg.PoolPort)
	if all == nil || p.reload != nil && slices.Equal(all, p.reload.all) {
		return
	}
	if p.reload == nil {
		p.reload = &reload{pool: p, sl: sl}
		sl.Renumber()
	}
	p.reload.all = all
	p.reload.follow(max(0, slices.IndexFunc(all, func(a masterAddress) bool { return a.endpoint == sl.src.master })))
}

// follow makes one of the masters the current one, and requests its list. If the source was subscribed to another
// master, it subscribes to this one instead.
func (r *reload) follow(master int) {
	s := r.sl.src
	r.current = master
	r.identity = certain
	r.failures = 0
	r.err = nil
	r.notUntil = time.Time{}
	if r.sl.Reg.PoolURL == "" {
		r.identity = presumed
		r.failures = maxReloadFailures - 1 // a guessed address gets one attempt, so that it marks responses only briefly
	}
	r.sl.Listed = true
	r.startOver()
	previous := s.master
	s.master = r.all[master].endpoint
	if previous != "" && previous != s.master && !s.paused {
		s.closeSocket()
		s.streams[0].stop()
		s.open()
	}
}

func (r *reload) master() pool.Master { return r.masterAt(r.current) }

func (r *reload) masterAt(i int) pool.Master {
	cfg := r.sl.src.loop.cfg
	return pool.Master{URL: r.all[i].url, Transport: cfg.PoolTransport, Dial: cfg.PoolDial}
}

// leaderInDoubt reports whether it is time to ask the other masters, because the current one is disconnected or its
// latest request has failed.
func (r *reload) leaderInDoubt(now time.Time) bool {
	s := r.sl.src
	if len(r.all) == 1 || s.paused || now.Before(r.seek) {
		return false
	}
	return !s.connected || r.err != nil
}

// seekLeader asks the other masters for their state, and follows the first that answers.
func (r *reload) seekLeader() {
	others := map[int]pool.Master{}
	for i := range r.all {
		if i != r.current {
			others[i] = r.masterAt(i)
		}
	}
	r.send(func(ctx context.Context) func() {
		leader := -1
		for i, master := range others {
			if _, err := master.State(ctx); err == nil {
				leader = i
				break
			}
		}
		return func() {
			r.seek = r.sl.src.loop.tl.Now().Add(checkEvery)
			if leader >= 0 {
				r.follow(leader)
			}
		}
	})
}

// checkIdentity tests a guessed HTTP address. A master reports how many batches it has published, which is also the
// number of its last batch. received is the last batch that arrived between the previous request and this one. If the
// server is the publisher, that number lies between the two counts, unless this node reads the stream late. If the
// server is another master, the pool is cleared, because it was loaded from the wrong list.
func (r *reload) checkIdentity(state pool.State, received uint64) {
	s := r.sl.src
	matches := r.state.Published <= received && received <= state.Published
	switch {
	case r.identity == certain:
	case matches && received > 0:
		if r.identity == mistaken {
			r.failures = 0
			r.request()
		}
		r.identity = certain
	case r.identity == mistaken, s.loop.overloaded(), r.sl.stream.flow.Waits():
	case received == 0 && r.state.Published == r.listed.Published: // no batch is due
	case !matches:
		r.identity = mistaken
		r.failures = maxReloadFailures
		r.pool.inv.Clear(indexer.AllTiers)
		r.giveUp("the keys were listed by another pool's master")
	}
}

// inheritIdentity is called after an adoption. If the previous ingest node did not doubt the guessed HTTP address, this
// node trusts it until checkIdentity has evidence, which an idle master does not give. p may be nil.
func (p *mooncakePool) inheritIdentity() {
	if !p.hasMasterURL() {
		return
	}
	r := p.reload
	if r.identity == presumed && r.sl.Reg.Reported&(catalog.DoubtPoolUnlisted|catalog.DoubtJoining) == 0 {
		r.identity = inherited
	}
}

// unwatched reports whether the pool can lose objects without this node's knowledge.
func (r *reload) unwatched() bool {
	believed := r.identity == certain || r.identity == inherited
	return !believed || !r.responds() || r.err != nil
}

// addressProblem returns the warning about the master's HTTP address, or "".
func (r *reload) addressProblem() string {
	const effect = "so evictions and lost events go unnoticed, and scores may be too high or too low"
	address := r.all[r.current].url
	switch {
	case r.identity == mistaken:
		return fmt.Sprintf("the master at %s is not the one that publishes the events, %s; %s", address, effect, addPoolURL)
	case r.err != nil:
		return fmt.Sprintf("the master at %s does not answer as expected (%v), %s; %s", address, r.err, effect, addPoolURL)
	}
	return ""
}
