package control

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestRemovalKeepsThreeVoters(t *testing.T) {
	inWorld(t, func(w *world) {
		w.removeAfter = 2 * testGrace
		w.currentCluster(3)
		w.kill("n2")
		time.Sleep(2 * w.removeAfter)
		if members := w.ctl("n0").Members(); len(members) != 3 || members[2].Condition != ConditionGone {
			t.Errorf("the dead member is not reported: %+v", members)
		}
		w.kill(w.leader().name)
		w.node("n2").start()
		w.awaitLeader("among two of three nodes")
	})
}

func TestRestartedNodesNameTheLatestVoters(t *testing.T) {
	inWorld(t, func(w *world) {
		w.currentCluster(5)
		for i := range 5 {
			w.kill(fmt.Sprint("n", i))
			time.Sleep(afterGrace)
		}
		first := []string{"n0", "n1", "n2"}
		for _, name := range first {
			w.node(name).start()
		}
		time.Sleep(3 * admissionCheckInterval)
		for _, name := range first {
			if _, text, _ := w.ctl(name).Waiting(); !strings.Contains(text, "restart 1 of n3, n4,") {
				t.Errorf("%s waits for %s", name, text)
			}
		}
		w.node("n3").start()
		w.awaitLeader("after following that advice")
	})
}

func TestRestartEndsOnlyALeaveAtShutdown(t *testing.T) {
	inWorld(t, func(w *world) {
		w.currentCluster(5)
		w.register("n0", 1)
		w.settle()
		if err := w.ctl("n0").BeginLeave(w.ctx, "n4"); err != nil {
			t.Fatal(err)
		}
		names := []string{"n0", "n1", "n2", "n3", "n4"}
		ctx, cancel := context.WithTimeout(w.ctx, 100*time.Millisecond)
		defer cancel()
		for _, name := range names[1:] {
			w.checks.Go(func() { _ = w.ctl(name).LeaveAtShutdown(ctx) })
		}
		<-ctx.Done()
		if m, _ := w.ctl("n0").View().Member("n1"); m.Phase != state.Leaving {
			t.Fatalf("no leave is abandoned: %+v", m)
		}
		for _, name := range names {
			w.kill(name)
		}
		for _, name := range names {
			w.node(name).start()
		}
		time.Sleep(2 * time.Minute)
		for _, name := range names {
			if err := w.node(name).p().err; (err != nil) != (name == "n4") {
				t.Errorf("%s: Run returned %v; an operator asked only n4 to leave", name, err)
			}
		}
	})
}
