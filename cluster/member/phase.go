package member

import (
	"context"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/tasks"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
)

// joinPhase tracks how far this process has joined the cluster. It is safe for concurrent use.
type joinPhase struct{ value atomic.Int32 }

const (
	unannounced int32 = iota // the leader cannot admit this process, so it may exit without notice
	firstJoin                // joining for the first time, without its partitions yet; Member.control is set
	joined                   // has bootstrapped, restarted or completed its first join
	cancelled                // stopped while unannounced
)

// begin ends the phase unannounced. It returns false if the join was cancelled; the process must then exit.
func (p *joinPhase) begin(first bool) bool {
	if first {
		return p.value.CompareAndSwap(unannounced, firstJoin)
	}
	return p.value.CompareAndSwap(unannounced, joined)
}

// cancelUnannounced prevents the join, and reports whether that was still possible.
func (p *joinPhase) cancelUnannounced() bool { return p.value.CompareAndSwap(unannounced, cancelled) }

func (p *joinPhase) inFirstJoin() bool { return p.value.Load() == firstJoin }

// watchFirstJoin ends the first join when it is complete: this node owns partitions, their number is unchanged
// since the last check, all are ready, and no move targets this node.
func (p *joinPhase) watchFirstJoin(ctx context.Context, directory *peers.Directory) {
	previous := 0
	for p.inFirstJoin() && transport.Sleep(ctx, tasks.PollEvery) == nil {
		owned, complete := share(directory.View(), directory.Self())
		if complete && owned > 0 && owned == previous {
			p.value.Store(joined)
		}
		previous = owned
	}
}

// share returns the number of partitions that a member owns. complete is true if all of them are ready
// and no move targets the member.
func share(v *state.View, name string) (owned int, complete bool) {
	complete = true
	for p, owners := range v.Owners {
		for _, o := range owners {
			if o.Name == name {
				owned++
				complete = complete && v.Ready(uint32(p), name)
			}
		}
	}
	for _, j := range v.Jobs {
		for _, x := range j.Moves {
			complete = complete && x.To != name
		}
	}
	return owned, complete
}
