package fleet

import (
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// addPeer lets a rank take part in pulls, if its engine can. A rank without scores cannot, because no lead over it is
// known. In a fleet without such engines, a request runs none of this file.
func (f *Fleet) addPeer(t *scheduler.Target, r api.Registration) {
	weights := t.Engine.PullWeights()
	if weights == nil || t.Unindexed {
		return
	}
	t.Peer = &scheduler.Peer{Path: t.Engine.BaseModel().Root, Weights: weights}
	f.pulling[t.Model] = true
	f.addresses.Add(r, t.Rank, t.Peer)
}

// assignAddresses makes sources of the ranks that have an address to themselves.
func (f *Fleet) assignAddresses() {
	for address, peer := range f.addresses.Undisputed {
		peer.Source = request.Source(address)
	}
	f.addresses = api.PullClaims[*scheduler.Peer]{}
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
