package router

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/peerdump"
	"github.com/kvcluster/kvcluster/shard/catalog"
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

// peerHints is immutable once published.
type peerHints map[peerdump.RankID]*peerdump.Rank

// recoverFromPeers loads the first peer's dump that can be read, and drops it rank by rank
// until PeerHintTTL has passed or ctx ends.
func (r *Router) recoverFromPeers(ctx context.Context) {
	hints := r.loadHints(ctx)
	if len(hints) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, r.cfg.PeerHintTTL)
	defer cancel()
	incarnations := map[peerdump.RankID]uint64{}
	for len(hints) > 0 && ctx.Err() == nil {
		hints = hints.stillUseful(r.cluster.Streams(), incarnations)
		r.hints.Store(new(hints))
		select {
		case <-ctx.Done():
		case <-time.After(hintReview):
		}
	}
	r.hints.Store(nil)
	r.log.Info("dropped the peer's dump; scores now come only from the event streams")
}

func (r *Router) loadHints(ctx context.Context) peerHints {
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

func fetchDump(ctx context.Context, peer string, access *Access) (*peerdump.Dump, error) {
	ctx, cancel := context.WithTimeout(ctx, dumpTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimRight(strings.TrimSpace(peer), "/")+"/dump", nil)
	if err != nil {
		return nil, err
	}
	if access.PeerToken != "" {
		req.Header.Set("Authorization", "Bearer "+access.PeerToken)
	}
	res, err := (&http.Transport{DisableKeepAlives: true, TLSClientConfig: access.PeerTLS, ResponseHeaderTimeout: dumpTimeout / 2}).RoundTrip(req)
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
	return peerdump.Read(io.LimitReader(res.Body, maxDumpBytes), maxHintBlocks)
}

// stillUseful drops the ranks that the index knows from their first batch, and those that
// restarted or were cleared. incarnations records each rank's first incarnation (Life).
func (h peerHints) stillUseful(streams []StreamStatus, incarnations map[peerdump.RankID]uint64) peerHints {
	h = maps.Clone(h)
	for _, s := range streams {
		id := peerdump.RankID{Instance: s.Instance, Rank: s.Rank}
		if incarnations[id] == 0 {
			incarnations[id] = s.Life
		}
		complete := s.Sequence >= 0 && s.Batches == uint64(s.Sequence)+1
		if complete || s.Lives > 1 || s.Life != 0 && s.Life != incarnations[id] {
			delete(h, id)
		}
	}
	return h
}

// raise continues each rank's tier walk through its hints, and records the ranks that gained.
func (h peerHints) raise(s *searcher, names *groupNames, p *prompt, locals []uint64) {
	path := p.sequence
	if p.kind != promptSequence {
		s.keys = blockhash.AppendSequence(s.keys[:0], locals)
		path = s.keys
	}
	for i := range names.ranks {
		name, at := &names.ranks[i], place(i)
		rank := h[peerdump.RankID{Instance: name.instance, Rank: name.rank}]
		if rank == nil || name.standing == catalog.Dead || rank.Group != names.group.Key || rank.BlockSize != names.group.BlockSize {
			continue
		}
		confirmed := s.board.at(at)
		d, depth := confirmed, uint32(0)
		for t := range indexer.NumTiers {
			for depth = max(depth, d[t]); int(depth) < len(path) && rank.Held[path[depth]].Has(indexer.Tier(t)); {
				depth++
			}
			d[t] = depth
		}
		if d != confirmed {
			s.board.raise(at, d)
			s.hinted = append(s.hinted, at)
		}
	}
}
