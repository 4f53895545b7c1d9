package node

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/router/server"
)

const (
	// commitTimeout bounds an operation that needs a Raft commit. It is longer than an election and shorter
	// than client timeouts.
	commitTimeout = 15 * time.Second
	// noQuorumTimeout replaces commitTimeout while a quorum of voters is dead. Unlike an election, that
	// condition does not end by itself.
	noQuorumTimeout = 2 * time.Second
	// quorumPoll is how often the quorum is checked once noQuorumTimeout has passed.
	quorumPoll = 200 * time.Millisecond
)

// awaitCommit runs do, which needs a Raft commit, under the timeouts above. If one expires, the error names
// what the cluster lacks: a quorum or a leader.
func awaitCommit(ctx context.Context, quorum func() control.Quorum, do func(context.Context) error) error {
	dctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	go func() {
		for wait := noQuorumTimeout; ; wait = quorumPoll {
			select {
			case <-dctx.Done():
				return
			case <-time.After(wait):
			}
			if q := quorum(); q.Alive < q.Needed {
				cancel()
			}
		}
	}()
	err := do(dctx)
	if err == nil || dctx.Err() == nil || ctx.Err() != nil {
		return err
	}
	if lack := quorum().Lack(); lack != "" {
		return fmt.Errorf("%w: cannot confirm Raft commit: %s; once the cluster recovers, check whether the change was applied before retrying", server.ErrUnavailable, lack)
	}
	return err
}
