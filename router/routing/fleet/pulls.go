package fleet

import (
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// addPeer lets a rank take part in pulls, if its engine can. A rank without scores cannot, because no lead over it is
// known. In a fleet without such engines, a request runs none of this file.
func (f *Fleet) addPeer(t *scheduler.Target, r api.Registration) {
	if !t.Engine.Pulls() || t.Unindexed {
		return
	}
	t.Peer = &scheduler.Peer{Path: t.Engine.BaseModel().Root}
	f.pulling[t.Model] = true
	if host, port, ok := r.PullEndpoint(t.Rank); ok {
		t.Peer.Source = request.Source{Host: host, Port: port}
		f.addresses[t.Peer.Source] = append(f.addresses[t.Peer.Source], addressUser{t.Peer, t.Engine, t.RankKey, r.PullAddress != ""})
	}
}

// addressUser is a rank that is registered or assumed at the address of a p2p tier.
type addressUser struct {
	peer       *scheduler.Peer
	engine     *upstream.Engine
	rankKey    string
	registered bool
}

// dropSharedAddresses takes an address from the ranks that share it, as two engines on one host share the default. A
// request would otherwise name its own rank, or one with other weights. A registered address beats an assumed one.
func (f *Fleet) dropSharedAddresses() {
	for _, users := range f.addresses {
		for _, u := range users {
			rival := func(other addressUser) bool {
				sameRank := other.engine == u.engine && other.rankKey == u.rankKey
				return !sameRank && (other.registered || !u.registered)
			}
			if slices.ContainsFunc(users, rival) {
				u.peer.Source = request.Source{}
			}
		}
	}
	f.addresses = nil
}

// Pulls reports whether any rank of a model can pull.
func (f *Fleet) Pulls(model string) bool { return f.pulling[model] }

// InHostMemory returns the leading tokens that t holds in host memory alone. The response must have prefixes.
func (s Scores) InHostMemory(t *scheduler.Target) int {
	if run := s.runOf(int(s.number[t.Index])); run >= 0 {
		return int(s.prefixes[run].CPU)
	}
	return 0
}

// Pullable reports whether any rank holds a part of the prompt in host memory.
func (s Scores) Pullable() bool {
	return slices.ContainsFunc(s.prefixes, func(p api.Prefixes) bool { return p.CPU > 0 })
}

// Holdings returns what each rank holds, by Target.Index. The scores must be Pullable. It reuses the memory of dst.
func (s Scores) Holdings(dst []policy.Holding) []policy.Holding {
	dst = slices.Grow(dst[:0], len(s.number))[:len(s.number)]
	clear(dst)
	for n, run := range s.runs {
		held := policy.Holding{Longest: int32(min(run.Disk, math.MaxInt32)), Host: int32(min(s.prefixes[n].CPU, math.MaxInt32))}
		for _, i := range s.index[run.First:run.End] {
			if i >= 0 {
				dst[i] = held
			}
		}
	}
	return dst
}
