package raftlog

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A server catches up within 1.5 s of becoming reachable, however long it was isolated and even if the leader
// has changed.
func TestCatchesUpPromptlyAfterPartition(t *testing.T) {
	for _, away := range []time.Duration{time.Second, 30 * time.Second, 10 * time.Minute} {
		for _, isolated := range []raft.ServerID{"a", "c"} { // the leader, a follower
			t.Run(fmt.Sprint(isolated, " for ", away), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := newTestCluster(t, "a", "b", "c")
					defer r.close()
					r.bootstrap()
					r.isolate(isolated)
					time.Sleep(5 * time.Second)
					r.propose("b", register(10))
					time.Sleep(away)
					r.propose("b", register(11))
					r.heal(isolated)
					begin := time.Now()
					for r.workers(isolated) != 2 {
						if time.Sleep(10 * time.Millisecond); time.Since(begin) > time.Minute {
							t.Fatal("it never catches up")
						}
					}
					if took := time.Since(begin); took > 1500*time.Millisecond {
						t.Errorf("it has the log after %v", took)
					}
				})
			})
		}
	}
}
