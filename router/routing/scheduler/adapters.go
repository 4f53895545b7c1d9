package scheduler

import (
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// EngineUsedAdapters takes an engine's own account, the latest use last. That of a server with several
// ranks does not say which one had the adapter.
func (s *Scheduler) EngineUsedAdapters(e *upstream.Engine, names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.servers[e] == nil {
		return
	}
	for _, t := range s.servers[e].targets {
		for i := 0; t.RankHeader == "" && i < len(names); i++ {
			t.state.adapters.Use(policy.AdapterKey(names[i]))
		}
	}
}

// PeerUsedAdapter takes another router's request.
func (s *Scheduler) PeerUsedAdapter(use peers.AdapterUse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if k := s.ranks[use.Rank]; k != nil {
		k.adapters.Use(use.Key)
	}
}

// beginAdapter and endAdapter enclose each booking.
func (s *Scheduler) beginAdapter(b *Booking) {
	if key := b.request.Prompt.Adapter; key != 0 {
		b.Target.state.adapters.Begin(key)
		b.Target.Engine.NoteAdapterRequest()
	}
}

func (s *Scheduler) endAdapter(b *Booking, computed bool) {
	key := b.request.Prompt.Adapter
	if key == 0 {
		return
	}
	if computed {
		b.Target.state.adapters.Use(key)
		s.announceAdapter(b)
	}
	b.Target.state.adapters.End(key)
}

func (s *Scheduler) announceAdapter(b *Booking) {
	s.cfg.Peers.AnnounceAdapter(peers.AdapterUse{Rank: b.Target.Key, Key: b.request.Prompt.Adapter})
}
