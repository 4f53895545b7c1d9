package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// peerSet is the list that /peers shows. As in Dynamo, a peer added at run time is only listed.
type peerSet struct {
	mu struct {
		sync.Mutex
		urls []string
	}
}

// maxPeers bounds the list.
const maxPeers = 1024

func (p *peerSet) add(url string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case len(url) > query.MaxName:
		return &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("url has %d bytes, at most %d", len(url), query.MaxName), field: "url"}
	case slices.Contains(p.mu.urls, url):
	case len(p.mu.urls) == maxPeers:
		return &apiError{status: http.StatusConflict, text: fmt.Sprintf("there are %d peers already: deregister one", maxPeers)}
	default:
		p.mu.urls = append(p.mu.urls, url)
	}
	return nil
}

func (p *peerSet) remove(url string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.mu.urls, url)
	if i < 0 {
		return false
	}
	p.mu.urls = slices.Delete(p.mu.urls, i, i+1)
	return true
}

func (p *peerSet) list() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.mu.urls)
}

// registerPeer serves POST /register_peer.
func (c *call) registerPeer() error {
	url, err := c.peerURL()
	if err != nil {
		return err
	}
	if err := c.router.peers.add(url); err != nil {
		return err
	}
	return c.ok(http.StatusCreated)
}

// deregisterPeer serves POST /deregister_peer.
func (c *call) deregisterPeer() error {
	url, err := c.peerURL()
	if err != nil {
		return err
	}
	if !c.router.peers.remove(url) {
		return &apiError{status: http.StatusNotFound, text: "peer not found"}
	}
	return c.ok(http.StatusOK)
}

func (c *call) peerURL() (string, error) {
	q, err := c.parse(query.PeerBody, false)
	if err != nil {
		return "", err
	}
	return q.PeerURL()
}

// listPeers serves GET /peers.
func (c *call) listPeers() error {
	return c.respond(http.StatusOK, listOrEmpty(c.router.peers.list()))
}

// A peer's dump has no stream position, so it cannot be continued by events and never enters
// the index. It is kept beside the index as hints, for a limited time. A response that a hint
// raised is marked stale; what the streams confirm is credited unmarked, as always.

const (
	maxHintBlocks = 16 << 20 // about 600 MB as hints
	maxDumpBytes  = 2 << 30
	dumpTimeout   = 2 * time.Minute
	hintReview    = time.Second
)

// recoverFromPeers loads the first peer's dump that can be read, and drops it rank by rank
// until PeerHintTTL has passed or ctx ends.
func (r *Router) recoverFromPeers(ctx context.Context) {
	hints := r.loadHints(ctx)
	if len(hints) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, r.cfg.PeerHintTTL)
	defer cancel()
	incarnations := map[query.RankID]uint64{}
	for len(hints) > 0 && ctx.Err() == nil {
		hints = usefulHints(hints, r.cluster.Streams(), incarnations)
		r.hints.Store(new(hints))
		select {
		case <-ctx.Done():
		case <-time.After(hintReview):
		}
	}
	r.hints.Store(nil)
	r.log.Info("dropped the peer's dump; scores now come only from the event streams")
}

func (r *Router) loadHints(ctx context.Context) query.Hints {
	for _, peer := range r.cfg.Peers {
		dump, err := fetchDump(ctx, peer, &r.cfg.Access)
		if err == nil {
			r.log.Info("loaded the peer's dump; it has no registrations, so register the workers here too",
				"peer", peer, "ranks", len(dump.Ranks), "blocks", dump.Blocks, "incomplete_groups", dump.Failed, "ttl", r.cfg.PeerHintTTL)
			return dump.Ranks
		}
		if ctx.Err() != nil {
			return nil
		}
		r.log.Warn("cannot load the peer's dump; without one, scores come only from the event streams", "peer", peer, "error", err)
	}
	return nil
}

func fetchDump(ctx context.Context, peer string, access *Access) (*query.PeerDump, error) {
	ctx, cancel := context.WithTimeout(ctx, dumpTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimRight(strings.TrimSpace(peer), "/")+"/dump", nil)
	if err != nil {
		return nil, err
	}
	if access.PeerToken != nil {
		req.Header.Set("Authorization", "Bearer "+access.PeerToken())
	}
	transport := &http.Transport{DisableKeepAlives: true, ResponseHeaderTimeout: dumpTimeout / 2}
	if access.PeerRoots != nil {
		transport.TLSClientConfig = &tls.Config{RootCAs: access.PeerRoots()}
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.StatusCode == http.StatusUnauthorized {
		return nil, errors.New("GET /dump: HTTP 401; set --peer-token-file to a token of the peer")
	}
	if res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET /dump: HTTP %d", res.StatusCode)
	}
	return query.ReadPeerDump(bounded.NewReader(res.Body, maxDumpBytes), maxHintBlocks)
}

// usefulHints drops the ranks that the index knows from their first batch, and those that
// restarted or were cleared. incarnations records each rank's first incarnation.
func usefulHints(h query.Hints, streams []StreamStatus, incarnations map[query.RankID]uint64) query.Hints {
	h = maps.Clone(h)
	for _, s := range streams {
		id := query.RankID{Instance: s.Instance, Rank: s.Rank}
		if incarnations[id] == 0 {
			incarnations[id] = s.Incarnation
		}
		complete := s.Sequence >= 0 && s.Batches == uint64(s.Sequence)+1
		restarted := s.Incarnations > 1 || (s.Incarnation != 0 && s.Incarnation != incarnations[id])
		if complete || restarted {
			delete(h, id)
		}
	}
	return h
}
