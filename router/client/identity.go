package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// surveyEvery is the least time between two surveys of all addresses. They repeat until a majority agrees.
const surveyEvery = 5 * time.Second

// undecided is the api.ClusterHeader of a client that has not chosen its cluster. Every member refuses it, so no
// request reaches the wrong one. A standalone node ignores it.
var undecided = []string{"undecided"}

// identity chooses a client's cluster: the one that most addresses named last. An unreachable address keeps its
// vote, unless its cluster has been rebuilt. A tie keeps the current choice, or at first selects the earliest address.
type identity struct {
	bases   []string
	log     *slog.Logger
	decided chan struct{} // closed when chosen is first set

	mu       sync.Mutex
	named    []string // the last cluster ID of each address; "" = none
	chosen   []string // the header value: one ID, or nil before the first survey has ended
	certain  bool     // chosen has a majority or all addresses have voted, and it has not been rebuilt
	surveyed time.Time
}

func (d *identity) init(bases []string, log *slog.Logger) {
	d.bases = bases
	d.log = log
	d.named = make([]string, len(bases))
	d.decided = make(chan struct{})
}

// isDecided reports whether a cluster has been chosen.
func (d *identity) isDecided() bool {
	select {
	case <-d.decided:
		return true
	default:
		return false
	}
}

// observe records the cluster ID in a response.
func (d *identity) observe(at uint32, id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if id == "" || d.named[at] == id {
		return
	}
	d.named[at] = id
	if _, votes := d.leading(); d.chosen != nil || 2*votes > len(d.named) {
		d.choose()
	}
}

// leading returns the cluster with the most votes. The caller holds mu.
func (d *identity) leading() (id string, votes int) {
	count := map[string]int{}
	for _, named := range d.named {
		count[named]++
	}
	for _, candidate := range append(d.chosen[:len(d.chosen):len(d.chosen)], d.named...) {
		if candidate != "" && count[candidate] > votes {
			id = candidate
			votes = count[candidate]
		}
	}
	return id, votes
}

// choose updates chosen, and warns of every disagreement. The caller holds mu, and an address has voted.
func (d *identity) choose() {
	id, votes := d.leading()
	switch {
	case d.chosen == nil:
		close(d.decided)
	case d.chosen[0] != id:
		d.log.Warn("the index addresses now belong to another cluster, which is used from here on", "cluster", id, "previous", d.chosen[0])
	}
	d.chosen = []string{id}
	voters := 0
	for at, named := range d.named {
		if named != "" {
			voters++
		}
		if named != "" && named != id {
			d.log.Warn("an index address belongs to another cluster and is skipped; check the list of servers",
				"address", d.bases[at], "its_cluster", named, "cluster", id)
		}
	}
	d.certain = (2*votes > len(d.named) || voters == len(d.named)) && !d.isRebuilt(id)
}

// isRebuilt reports whether an address has named a cluster that was recovered from this one. The caller holds mu.
func (d *identity) isRebuilt(id string) bool {
	return slices.ContainsFunc(d.named, func(named string) bool { return api.ClusterSucceeds(named, id) })
}

// wanted returns the api.ClusterHeader for a request, and starts a survey if one is due.
func (c *Client) wanted() []string {
	d := &c.identity
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.certain && time.Since(d.surveyed) >= surveyEvery {
		if _, votes := d.leading(); votes > 0 {
			d.surveyed = time.Now()
			go c.survey()
		}
	}
	if d.chosen == nil {
		return undecided
	}
	return d.chosen
}

// survey lets all addresses vote.
func (c *Client) survey() {
	ctx, cancel := context.WithTimeout(context.Background(), checkEvery)
	defer cancel()
	probes := c.probeAll(ctx)
	var unreachable []uint32
	for range c.bases {
		if p := <-probes; !p.responded {
			unreachable = append(unreachable, p.at)
		}
	}
	d := &c.identity
	d.mu.Lock()
	defer d.mu.Unlock()
	withdrawn := false
	for _, at := range unreachable {
		if d.isRebuilt(d.named[at]) {
			d.named[at] = ""
			withdrawn = true
		}
	}
	if d.chosen == nil || withdrawn {
		d.choose()
	}
}

// attemptInCluster makes an attempt that only a member of the chosen cluster executes.
func (c *Client) attemptInCluster(ctx context.Context, at uint32, r call, out any) error {
	if len(c.bases) == 1 {
		return c.attempt(ctx, at, r, out)
	}
	r.cluster = c.wanted()
	err := c.attemptUnlessFrozen(ctx, at, r, out)
	if !c.isMisdirected(at, err) {
		return err
	}
	c.wanted() // starts the first survey
	select {
	case <-c.identity.decided:
	case <-ctx.Done():
		return ctx.Err()
	}
	if now := c.wanted(); now[0] != r.cluster[0] {
		r.cluster = now
		err = c.attemptUnlessFrozen(ctx, at, r, out)
	}
	if c.isMisdirected(at, err) {
		return fmt.Errorf("%w at %s: %s", ErrNoServer, c.bases[at], err.Error())
	}
	return err
}

// isMisdirected reports whether a member has refused a request for another cluster.
func (c *Client) isMisdirected(at uint32, err error) bool {
	if status, ok := errors.AsType[*Error](err); !ok || status.Status != http.StatusMisdirectedRequest {
		return false
	}
	c.identity.mu.Lock()
	defer c.identity.mu.Unlock()
	return c.identity.named[at] != ""
}
