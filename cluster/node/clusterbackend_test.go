package node

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/server"
)

// Without a quorum, awaitCommit fails early and names the missing voters. It waits out an election.
func TestAwaitCommitWithoutQuorum(t *testing.T) {
	good := control.Quorum{Voters: 3, Alive: 3, Needed: 2, Led: true}
	voting := control.Quorum{Voters: 3, Alive: 2, Needed: 2, Missing: []state.Member{{Name: "n3"}}}
	lost := control.Quorum{Voters: 3, Alive: 1, Needed: 2, Missing: []state.Member{{Name: "n2"}, {Name: "n3"}}}
	for _, c := range []struct {
		name    string
		before  control.Quorum
		after   control.Quorum // the quorum once the time in changes has passed
		changes time.Duration
		decided time.Duration // when the commit succeeds; 0 = never
		want    string
		within  time.Duration
	}{
		{"all is well", good, good, 0, time.Second, "", time.Second},
		{"lost before", lost, lost, 0, 0, "n2, n3", 3 * time.Second},
		{"lost, and not seen at once", good, lost, 5 * time.Second, 0, "n2, n3", 6 * time.Second},
		{"back in time", lost, good, time.Second, 3 * time.Second, "", 3 * time.Second},
		{"an election", voting, good, 4 * time.Second, 4 * time.Second, "", 4 * time.Second},
		{"nobody is elected", voting, voting, 0, 0, "no Raft leader", commitTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				quorum := func() control.Quorum {
					if time.Since(start) < c.changes {
						return c.before
					}
					return c.after
				}
				err := awaitCommit(t.Context(), quorum, func(ctx context.Context) error {
					decided := make(<-chan time.Time)
					if c.decided > 0 {
						decided = time.After(c.decided)
					}
					select {
					case <-decided:
						return nil
					case <-ctx.Done():
						return ctx.Err()
					}
				})
				if took := time.Since(start); took > c.within {
					t.Errorf("it took %v, at most %v", took, c.within)
				}
				if c.want == "" && err != nil || c.want != "" && (!errors.Is(err, server.ErrUnavailable) || !strings.Contains(err.Error(), c.want)) {
					t.Errorf("error %v, want %q", err, c.want)
				}
			})
		})
	}
}
