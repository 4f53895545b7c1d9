package node

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/router"
)

const (
	// decideTimeout bounds what needs the log: longer than an election, shorter than clients
	// wait.
	decideTimeout = 15 * time.Second
	// hopeless is how long it is tried while most voters are dead. An election ends by itself,
	// that does not.
	hopeless = 2 * time.Second
	// lookAgain is how often the voters are looked at after that.
	lookAgain = 200 * time.Millisecond
)

// decide does something that the log has to decide. When it does not come to that, the
// error says what the log lacks.
func decide(ctx context.Context, quorum func() control.Quorum, do func(context.Context) error) error {
	dctx, cancel := context.WithTimeout(ctx, decideTimeout)
	defer cancel()
	go func() {
		for wait := hopeless; ; wait = lookAgain {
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
		return fmt.Errorf("%w: cannot confirm Raft commit: %s; once the cluster recovers, check whether the change was applied before retrying", router.ErrUnavailable, lack)
	}
	return err
}
