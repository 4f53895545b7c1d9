package scheduler

import (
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

	// generation is unique to the rank and its sessionEnd.
	generation uint64
	ring       *ring
	position   int // in the ring

	// The rank's sources have the same positions in these lists.
	partners    []policy.Partner
	sources     []*Target
	generations []uint64
}

// detached returns a copy of t that keeps no fleet alive.
func (t *Target) detached() Target {
	c := *t
	if t.Peer != nil {
		c.Peer = &Peer{Source: t.Peer.Source, Path: t.Peer.Path, Weights: t.Peer.Weights, generation: t.Peer.generation}
	}
	return c
}

// layout identifies the ranks that could exchange cache blocks. Their weights may still differ.
type layout struct {
	model, path string
	blockSize   int
}

func (t *Target) layout() layout { return layout{t.Model, t.Peer.Path, t.BlockSize} }

// sessionEnd has everything about a rank whose change ends the rank's sessions.
type sessionEnd struct {
	server  *server
	weights *engineapi.Weights
	address request.Source
	layout  layout
}

func (t *Target) sessionEnd() sessionEnd {
	return sessionEnd{t.server, t.Peer.Weights, t.Peer.Source, t.layout()}
}

// pairOf returns what is known about the pulls of t from a source, or nil if the two are no partners in the current
// fleet. They may be from an earlier one.
func pairOf(t, source *Target) *policy.Pair {
	linked := t.state.linked
	if linked == nil || linked.Peer.generation != t.Peer.generation {
		return nil
	}
	if j := slices.Index(linked.Peer.generations, source.Peer.generation); j >= 0 {
		return linked.Peer.partners[j].Pair
	}
	return nil
}

// link gives each of the fleet's ranks its partners. It keeps what is known about the pairs that remain.
func (s *Scheduler) link(targets []*Target) {
	layouts := map[layout][]*Target{}
	for _, t := range targets {
		if t.Peer == nil {
			continue
		}
		layouts[t.layout()] = append(layouts[t.layout()], t)
		if was := t.state.linked; was != nil && was.sessionEnd() == t.sessionEnd() {
			t.Peer.generation = was.Peer.generation
		} else {
			s.generations++
			t.Peer.generation = s.generations
		}
	}
	for _, members := range layouts {
		joinRing(members)
		for _, t := range members {
			s.addPartners(t)
		}
	}
	for _, old := range s.targets {
		old.state.linked = nil
	}
	for _, members := range layouts {
		for _, t := range members {
			t.state.linked = t
		}
	}
	for _, old := range s.targets {
		for j := 0; old.Peer != nil && j < len(old.Peer.sources); j++ {
			if pair := old.Peer.partners[j].Pair; pairOf(old, old.Peer.sources[j]) != pair {
				pair.Dissolve()
			}
		}
	}
}

func (s *Scheduler) addPartners(t *Target) {
	p := t.Peer
	most := min(2*PartnersPerSide, len(p.ring.members)-1)
	p.partners = make([]policy.Partner, 0, most)
	p.sources = make([]*Target, 0, most)
	p.generations = make([]uint64, 0, most)
	for source := range p.neighbors {
		if source.Peer.Source == (request.Source{}) {
			continue
		}
		pair := pairOf(t, source)
		if pair == nil {
			if !p.Weights.Matches(source.Peer.Weights) {
				s.cfg.Warn("two engines of one model differ in their weights, version or settings, so they do not pull from each other",
					"engine", t.Engine.URL.String(), "other", source.Engine.URL.String())
				continue
			}
			pair = policy.NewPair(s.cfg.ProbeInterval)
		}
		p.partners = append(p.partners, policy.Partner{Index: source.Index, Load: &source.state.load, Pair: pair})
		p.sources = append(p.sources, source)
		p.generations = append(p.generations, source.Peer.generation)
	}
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
func (e *server) forgetSessions() {
	forget := func(t, source *Target) {
		if pair := pairOf(t, source); pair != nil {
			pair.Reset()
			t.state.pulls.introduceFrom = 0
			t.state.pulls.missedAsTarget = 0
			source.state.pulls.missedAsSource = 0
		}
	}
	for _, t := range e.targets {
		if t.Peer == nil {
			continue
		}
		for other := range t.Peer.neighbors {
			forget(t, other)
			forget(other, t)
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
			connect(s.now(), t, source)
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
func connect(now time.Duration, t, source *Target) {
	for _, pair := range [...]*policy.Pair{pairOf(t, source), pairOf(source, t)} {
		if pair != nil {
			pair.Connect(now)
		}
	}
}

// suppliesPeers reports whether a rank in service can pull from t now.
func (t *Target) suppliesPeers(now time.Duration) bool {
	if t.Peer == nil || !t.answers() {
		return false
	}
	return slices.ContainsFunc(t.Peer.sources, func(other *Target) bool {
		pair := pairOf(other, t)
		return pair != nil && pair.Credited(now) && other.answers() && !other.Draining
	})
}
