package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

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
	if access.PeerToken != "" {
		req.Header.Set("Authorization", "Bearer "+access.PeerToken)
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: access.PeerTLS, ResponseHeaderTimeout: dumpTimeout / 2}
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
