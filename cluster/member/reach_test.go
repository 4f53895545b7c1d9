package member

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// testEngines is more than two rounds of probes. Node a ingests those with even numbers.
const testEngines = 200

type fakeLog struct {
	mu    sync.Mutex
	state *state.State
}

func (l *fakeLog) View() *state.View {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.View()
}

func (l *fakeLog) Propose(_ context.Context, cmd state.Command) (state.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.Apply(l.state.Index()+1, cmd), nil
}

// reachNode implements reachIngest and reachCalls.
type reachNode struct {
	*reachMonitor
	name       string
	log        *fakeLog
	peer       *reachNode
	handler    link.CallHandler
	blocked    atomic.Int64 // it cannot connect to the engines with lower numbers
	overloaded atomic.Bool
	probes     atomic.Int64
	version    atomic.Uint64
}

func endpoint(engine int64) string { return fmt.Sprintf("tcp://engine-%03d:1", engine) }

func (n *reachNode) connects(to string) bool { return to >= endpoint(n.blocked.Load()) }

func (n *reachNode) Status() (out []*stream.SourceStatus) {
	v := n.log.View()
	for _, s := range v.Catalog.Sources() {
		if v.Assignments[s.ID].Node == n.name {
			out = append(out, &stream.SourceStatus{ID: s.ID, Connected: n.connects(s.Endpoint)})
		}
	}
	return out
}

func (n *reachNode) UnconnectedVersion() uint64 { return n.version.Add(1) }

func (n *reachNode) CanReach(ctx context.Context, endpoint string) bool {
	n.probes.Add(1)
	if n.connects(endpoint) {
		return true
	}
	<-ctx.Done()
	return false
}

func (n *reachNode) Handle(_ string, fn link.CallHandler) { n.handler = fn }

func (n *reachNode) Call(ctx context.Context, _, _ string, req []byte) ([]byte, error) {
	return n.peer.handler(ctx, n.name, req)
}

func (n *reachNode) wantAfter(t *testing.T, d time.Duration, streams, unreachable int) {
	t.Helper()
	time.Sleep(d)
	if len(n.Status()) != streams || len(n.Unreachable()) != unreachable {
		t.Fatalf("%d streams and %d unreachable, want %d and %d", len(n.Status()), len(n.Unreachable()), streams, unreachable)
	}
}

func withTwoNodes(t *testing.T, test func(t *testing.T, a, b *reachNode)) {
	synctest.Test(t, func(t *testing.T) {
		log := &fakeLog{state: state.New()}
		commit := func(cmd state.Command) {
			if r, _ := log.Propose(t.Context(), cmd); r.Err() != nil {
				t.Fatal(r.Err())
			}
		}
		commit(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}})
		nodes := []*reachNode{{name: "a", log: log}, {name: "b", log: log}}
		for i, n := range nodes {
			commit(state.Command{Introduce: &state.Member{Name: n.name, ServerID: n.name, Boot: 1}})
			n.peer = nodes[1-i]
			n.reachMonitor = newReachMonitor(reachDeps{
				Self:       n.name,
				Ingest:     n,
				Log:        log,
				Calls:      n,
				Alive:      func(string) bool { return true },
				Overloaded: n.overloaded.Load,
				Logger:     slog.New(slog.DiscardHandler),
			})
		}
		for i := range int64(testEngines) {
			worker := catalog.Registration{Worker: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: endpoint(i)}
			commit(state.Command{Register: &state.Registration{Node: nodes[i%2].name, Registration: worker}})
		}
		for _, n := range nodes {
			go n.Run(t.Context())
		}
		test(t, nodes[0], nodes[1])
	})
}

func TestListEndsWithTheFault(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, a, _ *reachNode) {
		a.blocked.Store(testEngines)
		a.wantAfter(t, 5*time.Second, 0, testEngines)
		a.wantAfter(t, 10*time.Minute, 0, testEngines)
		a.blocked.Store(0)
		a.wantAfter(t, 4*time.Second, 0, 0)
		a.probes.Store(0)
		time.Sleep(time.Minute)
		if n := a.probes.Load(); n > 0 {
			t.Errorf("%d probes after the fault", n)
		}
	})
}

func TestListNarrowsToTheBlockedEngines(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, a, _ *reachNode) {
		for _, blocked := range []int{2, 2 * maxProbes} { // the second fault fills whole rounds of probes
			a.blocked.Store(int64(blocked))
			a.wantAfter(t, 15*time.Second, (testEngines-blocked)/2, blocked)
		}
	})
}

func TestDeadEnginesMoveNothing(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, a, b *reachNode) {
		a.blocked.Store(testEngines)
		b.blocked.Store(testEngines)
		a.wantAfter(t, time.Minute, testEngines/2, 0)
	})
}

func TestOverloadPostponesRerouting(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, a, _ *reachNode) {
		a.overloaded.Store(true)
		a.blocked.Store(testEngines)
		a.wantAfter(t, maxRerouteDelay, testEngines/2, 0)
		a.wantAfter(t, 5*time.Second, 0, testEngines)
	})
}
