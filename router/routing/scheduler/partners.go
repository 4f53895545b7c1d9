package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// The first request between two ranks pulls nothing, and vLLM keeps sessions with at most 128 peers. So each rank has
// a bounded set of partners, and the scheduler introduces them to each other before any request needs them. A rank's
// partners are those of its neighbors on a ring that have its weights. The ring has the ranks of one layout in the order
// of policy.RankID, so all routers choose the same partners, and ranks that are drained together are not each other's
// only ones.

const (
	// PartnersPerSide is the number of a rank's partners in each direction of the ring.
	PartnersPerSide = 16
	// maxIntroducing bounds the engines that get introductions at once.
	maxIntroducing = 16
)

// Peer describes a rank that can pull prefixes from other ranks.
type Peer struct {
	// Source is the rank's own address. It is zero if the address is unknown, and the rank is then no source.
	Source request.Source
	// Path is where the engine has loaded its weights from.
	Path    string
	Weights *engineapi.Weights

	// The rank's sources have the same positions in both lists.
	partners []policy.Partner
	sources  []*Target
}

// detached returns a copy of t that keeps no fleet alive.
func (t *Target) detached() Target {
	c := *t
	if t.Peer != nil {
		c.Peer = &Peer{Source: t.Peer.Source, Path: t.Peer.Path, Weights: t.Peer.Weights}
	}
	return c
}

// layout identifies the ranks that could exchange cache blocks. Their weights may still differ.
type layout struct {
	model, path string
	blockSize   int
}

func (t *Target) layout() layout { return layout{t.Model, t.Peer.Path, t.BlockSize} }

// pairKey has everything whose change ends the session between two ranks.
type pairKey struct {
	target, source               *rank
	targetServer, sourceServer   *server
	targetWeights, sourceWeights *engineapi.Weights
	targetAddress, address       request.Source
	layout                       layout
}

func keyOfPair(target, source *Target) pairKey {
	return pairKey{
		target.state, source.state,
		target.server, source.server,
		target.Peer.Weights, source.Peer.Weights,
		target.Peer.Source, source.Peer.Source,
		target.layout(),
	}
}

// link gives each of the fleet's ranks its partners. It keeps what is known about the pairs that remain.
func (s *Scheduler) link(targets []*Target) {
	rings := map[layout][]*Target{}
	for _, t := range targets {
		if t.Peer != nil {
			rings[t.layout()] = append(rings[t.layout()], t)
		}
	}
	old := s.pairs
	s.pairs = make(map[pairKey]*policy.Pair, len(old))
	for _, ring := range rings {
		slices.SortFunc(ring, func(a, b *Target) int { return cmp.Compare(a.ID, b.ID) })
		for i, t := range ring {
			for distance := 1; distance <= min(PartnersPerSide, len(ring)/2); distance++ {
				other := ring[(i+distance)%len(ring)]
				s.addPartner(t, other, old)
				s.addPartner(other, t, old)
			}
		}
	}
	for key, pair := range old {
		if s.pairs[key] == nil {
			pair.Dissolve()
		}
	}
}

func (s *Scheduler) addPartner(t, source *Target, old map[pairKey]*policy.Pair) {
	key := keyOfPair(t, source)
	if source.Peer.Source == (request.Source{}) || s.pairs[key] != nil {
		return
	}
	pair := old[key]
	if pair == nil {
		if !t.Peer.Weights.Matches(source.Peer.Weights) {
			s.cfg.Warn("two engines of one model differ in their weights, version or settings, so they do not pull from each other",
				"engine", t.Engine.URL.String(), "other", source.Engine.URL.String())
			return
		}
		pair = policy.NewPair(s.cfg.ProbeInterval)
	}
	s.pairs[key] = pair
	t.Peer.partners = append(t.Peer.partners, policy.Partner{Index: source.Index, Load: &source.state.load, Pair: pair})
	t.Peer.sources = append(t.Peer.sources, source)
}

// followStream takes a break in a rank's event stream as a sign of a restart, which may bring other weights. The probes
// of an idle engine in a large fleet are too rare to see every restart.
func followStream(was, t *Target) {
	if was.StreamErr != "" && t.StreamErr == "" { // during the break, the rank has no Peer
		t.Engine.DoubtPulls()
		t.Engine.Relist()
	}
}

// forgetSessions forgets the pulls from and to an engine that has been down.
func (s *Scheduler) forgetSessions(e *server) {
	for key, pair := range s.pairs {
		if key.targetServer == e || key.sourceServer == e {
			pair.Reset()
			key.target.pulls.introduceFrom = 0
			key.target.pulls.missedAsTarget = 0
			key.source.pulls.missedAsSource = 0
		}
	}
	e.pulled = pulledCounter{reading: e.pulled.reading}
}

// answers reports whether the rank's engine is believed to answer its peers. A draining or full rank does.
func (t *Target) answers() bool { return t.state.health.State() < health.Silent }

// introduce tells one of an engine's ranks of one partner after another, while any lacks a session. A session works in
// both directions, so only one rank of a pair is told, and never a draining one.
func (s *Scheduler) introduce(e *server) {
	if e.introducing || s.introducing >= maxIntroducing {
		return
	}
	if t, _ := e.nextIntroduction(s.now()); t == nil {
		return
	}
	e.introducing = true
	s.introducing++
	go func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for t, source := e.nextIntroduction(s.now()); t != nil; t, source = e.nextIntroduction(s.now()) {
			s.mu.Unlock()
			err := e.Introduce(t.Model, t.RankHeader, source.Peer.Source)
			s.mu.Lock()
			if err != nil {
				s.cfg.Log.Debug("cannot introduce an engine to a peer; the first request between them pulls nothing", "engine", e.URL.String(), "error", err)
				t.state.pulls.introduceFrom = s.now() + responseSilence*s.cfg.ProbeInterval
				continue
			}
			s.connect(s.now(), t, source)
		}
		e.introducing = false
		s.introducing--
	}()
}

// nextIntroduction returns one of the engine's ranks and a partner to which it should be introduced, or nil.
func (e *server) nextIntroduction(now time.Duration) (t, source *Target) {
	for _, t := range e.targets {
		if !t.takesIntroductions(now) {
			continue
		}
		for j, source := range t.Peer.sources {
			if !t.Peer.partners[j].Pair.Unconnected() || !source.answers() {
				continue
			}
			otherIsTold := source.ID < t.ID && source.takesIntroductions(now) && t.Peer.Source != request.Source{}
			if !otherIsTold {
				return t, source
			}
		}
	}
	return nil, nil
}

func (t *Target) takesIntroductions(now time.Duration) bool {
	return t.Peer != nil && !t.Draining && now >= t.state.pulls.introduceFrom && t.state.health.State() == health.Serving
}

// connect records that a request has named a source to a rank.
func (s *Scheduler) connect(now time.Duration, t, source *Target) {
	for _, key := range [...]pairKey{keyOfPair(t, source), keyOfPair(source, t)} {
		if pair := s.pairs[key]; pair != nil {
			pair.Connect(now)
		}
	}
}

// suppliesPeers reports whether a rank in service can pull from t now.
func (s *Scheduler) suppliesPeers(now time.Duration, t *Target) bool {
	if t.Peer == nil || !t.answers() {
		return false
	}
	return slices.ContainsFunc(t.Peer.sources, func(other *Target) bool {
		pair := s.pairs[keyOfPair(other, t)]
		return pair != nil && pair.Credited(now) && other.answers() && !other.Draining
	})
}
