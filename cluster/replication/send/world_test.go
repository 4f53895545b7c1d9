package send

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// world is a cluster on an in-memory network, with a shared state machine in place of Raft and a reference
// index. Most tests run it in a synctest bubble.
type world struct {
	t          *testing.T
	net        *transporttest.Network
	partitions uint32
	tune       func(*Config)
	open       func(indexer.FaultHandler) indexer.Index // creates a node's index
	truth      *reference.Index                         // receives every frame directly
	log        *slog.Logger
	// strict enables checkReport, which is valid only in worlds without faults. injected counts the calls of
	// injectFault, whose rejected frames are not anomalies.
	strict   bool
	injected int

	mu struct {
		sync.Mutex
		state     *state.State
		index     uint64
		boots     uint64
		nodes     map[string]*node
		histories map[wire.SlotIncarnation]*history
		feeds     map[wire.SlotIncarnation]*feed // the feed that wrote each incarnation
		failures  []string
		lag       func(name string) time.Duration // delay before a node applies a view
		read      struct{ all, complete, unreadable uint64 }
		reports   int
		renewals  int
	}
}

func newWorld(t *testing.T, partitions uint32, tune func(*Config)) *world {
	w := &world{t: t, net: transporttest.NewNetwork(transporttest.NetworkConfig{}), partitions: partitions, tune: tune, truth: reference.New(reference.Config{})}
	w.log = slog.New(slog.DiscardHandler)
	if os.Getenv("FANOUT_LOG") != "" {
		w.log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	w.open = func(h indexer.FaultHandler) indexer.Index { return reference.New(reference.Config{OnFault: h}) }
	w.mu.state = state.New()
	w.mu.nodes = map[string]*node{}
	w.mu.histories, w.mu.feeds = map[wire.SlotIncarnation]*history{}, map[wire.SlotIncarnation]*feed{}
	w.must(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: partitions, Replicas: 2}})
	return w
}

func (w *world) failf(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.mu.failures) < 10 {
		w.mu.failures = append(w.mu.failures, fmt.Sprintf(format, args...))
	}
}

func (w *world) failed() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.mu.failures)
}

// propose applies a command and queues the new view for every node.
func (w *world) propose(c state.Command) (state.Result, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.index++
	r := w.mu.state.Apply(w.mu.index, c)
	v := w.mu.state.View()
	for _, n := range w.mu.nodes {
		select {
		case n.views <- v:
		default:
			panic("too many views wait")
		}
	}
	return r, r.Err()
}

func (w *world) must(c state.Command) state.Result {
	w.t.Helper()
	r, err := w.propose(c)
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

func (w *world) view() *state.View {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.state.View()
}

// begin starts a layout change.
func (w *world) begin(moves ...state.Move) state.Result {
	w.t.Helper()
	return w.must(state.Command{Begin: &state.Begin{Moves: moves}})
}

func (w *world) register(worker, node string) {
	w.t.Helper()
	w.must(state.Command{Register: &state.Registration{Node: node, Registration: catalog.Registration{
		Worker: worker, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://" + worker + ":1",
	}}})
}

func (w *world) stopAll() {
	for _, n := range w.all() {
		n.stop()
	}
}

func (w *world) all() (out []*node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.mu.nodes {
		out = append(out, n)
	}
	slices.SortFunc(out, func(a, b *node) int { return strings.Compare(a.name, b.name) })
	return out
}

// settled waits until all replicas are in sync, all frames are acknowledged and no layout change runs. On a
// timeout, the error names an unmet condition.
func (w *world) settled(within time.Duration) error {
	var why string
	for deadline := time.Now().Add(within); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if why = w.unsettled(); why == "" {
			return nil
		}
	}
	return fmt.Errorf("not settled after %v: %s", within, why)
}

func (w *world) unsettled() string {
	v := w.view()
	for _, n := range w.all() {
		if got := n.viewNow(); got == nil || got.Index != v.Index {
			return n.name + " has not applied the log"
		}
		st := n.fan.Stats()
		if st.Missing > 0 {
			return fmt.Sprintf("%s: %d of %d replicas missing: %+v", n.name, st.Missing, st.Missing+st.Open, st)
		}
		if n.feed() != nil {
			if wr, ap := n.feed().w.Written(), n.feed().w.Applied(); wr != ap {
				return fmt.Sprintf("%s: %d of %d frames acknowledged", n.name, ap, wr)
			}
		}
	}
	if len(v.Jobs) > 0 {
		return fmt.Sprintf("layout changes under way: %+v", v.Jobs)
	}
	return ""
}

// extent holds the fields of an indexer.Extent that must match between replicas.
type extent struct {
	Run     indexer.Run
	Start   uint32
	Tiers   indexer.TierMask
	Path    []uint64
	Locals  []uint64
	Engines []uint64
}

func dumpOf(x indexer.Index, l wire.SlotIncarnation, p uint32) (out []extent, err error) {
	err = x.Dump(context.Background(), l.Group, indexer.PartitionID(p), l.Slot, func(s indexer.Extent) error {
		out = append(out, extent{s.Run, s.Start, s.Tiers, s.Path.All(), slices.Clone(s.Locals), slices.Clone(s.Engines)})
		return nil
	})
	return out, err
}

// compare checks every owner's replicas against the reference index.
func (w *world) compare() (replicas int, errs []string) {
	v := w.view()
	for p := range w.partitions {
		for _, o := range v.Owners[p] {
			n := w.node(o.Name)
			if n == nil || n.boot != o.Boot {
				continue
			}
			for _, wk := range v.Catalog.Workers() {
				for _, r := range wk.Ranks {
					l := wire.SlotIncarnation{Group: indexer.GroupID(wk.Group.ID), Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}
					got, err := dumpOf(n.index, l, p)
					if err != nil {
						errs = append(errs, err.Error())
					}
					want, _ := dumpOf(w.truth, l, p)
					replicas++
					if !reflect.DeepEqual(want, got) { // much faster than cmp
						errs = append(errs, fmt.Sprintf("%v, partition %d at %s differs (-want +got):\n%s", l, p, n.name, cmp.Diff(want, got)))
					}
				}
			}
			for _, path := range allPrompts {
				q := indexer.Query{Group: 1, Partition: indexer.PartitionID(p), Locals: path}
				if got, want := match(n.index, q), match(w.truth, q); !cmp.Equal(got, want) {
					errs = append(errs, fmt.Sprintf("partition %d at %s: scores %v, want %v", p, n.name, got, want))
				}
			}
		}
	}
	return replicas, errs
}

func match(x indexer.Index, q indexer.Query) string {
	r := x.NewReader()
	defer r.Close()
	var out reference.Scores
	reference.Match(r, q, &out)
	slices.SortFunc(out.Rows, func(a, b reference.Row) int { return int(a.Slot) - int(b.Slot) })
	slices.SortFunc(out.Tiers, func(a, b reference.TierRow) int { return int(a.Slot) - int(b.Slot) })
	return fmt.Sprint(out)
}

// anomalies lists ignored messages and rejected frames, which must not occur in a healthy cluster.
func (w *world) anomalies() (out []string) {
	for _, n := range w.all() {
		st := n.owner.Stats()
		for _, reason := range []string{"closed", "reopen", "malformed", "tenure"} {
			if st.Ignored[reason] > 0 {
				out = append(out, fmt.Sprintf("%s ignored %d messages: %s", n.name, st.Ignored[reason], reason))
			}
		}
		n.mu.Lock()
		if n.mu.faults > w.injected {
			out = append(out, fmt.Sprintf("%s refused %d frames", n.name, n.mu.faults))
		}
		n.mu.Unlock()
	}
	return out
}
