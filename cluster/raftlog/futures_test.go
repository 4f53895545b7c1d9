package raftlog

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Calls that race with Close all return and leak no goroutine. synctest fails the test if one stays blocked.
func TestCloseResolvesPendingFutures(t *testing.T) {
	for range 300 {
		synctest.Test(t, func(t *testing.T) {
			r := newTestCluster(t, "a")
			a := r.logs["a"]
			if err := a.Bootstrap(t.Context(), "a", state.Command{ID: id(1), Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}}); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var callers sync.WaitGroup
			for i := range 20 {
				callers.Go(func() { _, _ = a.Propose(ctx, register(100+i)) })
				callers.Go(func() { _, _ = await(ctx, &a.futures, func() raft.Future { return a.raft.VerifyLeader() }) })
			}
			r.close()
			callers.Wait()
		})
	}
}
