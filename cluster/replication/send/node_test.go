package send

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

// node is one simulated process, with a real link hub, owner and fan-out.
type node struct {
	w      *world
	name   string
	boot   uint64
	index  indexer.Index
	hub    *link.Hub
	owner  *receive.Owner
	fan    *Fanout
	cancel context.CancelFunc
	done   sync.WaitGroup
	views  chan *state.View
	fed    atomic.Pointer[feed] // nil = the node ingests no streams
	damage atomic.Bool          // truncate the next live frame that arrives

	mu struct {
		sync.Mutex
		view    *state.View
		retired map[catalog.Retired]bool
		faults  int
	}
}

func endpoint(name string) string { return "mem://" + name }

// start starts a new process for the named node and introduces it as a member.
func (w *world) start(name string) *node {
	w.t.Helper()
	w.mu.Lock()
	w.mu.boots++
	n := &node{w: w, name: name, boot: w.mu.boots, views: make(chan *state.View, 10_000)}
	peers := map[string]string{}
	for _, o := range w.mu.nodes {
		peers[o.name] = endpoint(o.name)
	}
	w.mu.Unlock()
	n.mu.retired = map[catalog.Retired]bool{}
	n.index = w.open(func(h indexer.Header, err error) {
		n.mu.Lock()
		n.mu.faults++
		n.mu.Unlock()
		w.log.Error("fault", "node", name, "header", fmt.Sprint(h), "error", err)
		n.owner.OnFault(h, err)
	})
	var err error
	fail := func() {
		if err != nil {
			w.t.Fatal(err)
		}
	}
	n.hub, err = link.New(link.Config{
		Name: name, Cluster: "c", Boot: n.boot, Bind: endpoint(name), Window: 32 << 10, Retention: 256 << 10, RetentionAge: 3 * time.Second,
		MaxPayload: 128 << 10, Heartbeat: 100 * time.Millisecond, Timeout: time.Second, FlushDelay: time.Millisecond,
		Errors: receive.Errors(), Logger: w.log.With("node", name),
	}, w.net, handler{n})
	fail()
	n.owner, err = receive.New(receive.Config{
		Name: name, Index: n.index, Links: n.hub, Logger: w.log.With("node", name),
		Broken: func(ctx context.Context, peer string, h indexer.Header) error {
			if peer == name {
				n.fan.ResyncRequest(name, h)
				return nil
			}
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			_, err := n.hub.Call(ctx, peer, wire.MethodResyncRequest, wire.AppendResyncRequest(nil, h))
			return err
		},
		FlushLocal: func(ctx context.Context, g indexer.GroupID, s indexer.Slot) error { return n.fan.FlushLocal(ctx, g, s) },
	})
	fail()
	cfg := Config{
		Name: name, Index: n.index, Owner: n.owner, Links: n.hub, Logger: w.log.With("node", name),
		Alive:  func(string) bool { return true },
		Report: n.report, Renew: n.renew, ResyncWindow: 4 << 10, ResyncFrame: 1024, Linger: 2 * time.Second, CallTimeout: 2 * time.Second,
	}
	if w.tune != nil {
		w.tune(&cfg)
	}
	n.fan, err = New(cfg)
	fail()
	for method, fn := range n.owner.Methods() {
		n.hub.Handle(method, fn)
	}
	n.hub.Handle(wire.MethodResyncRequest, n.fan.ServeResyncRequest)
	fail()
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	_, err = n.hub.Listen()
	fail()
	w.mu.Lock()
	w.mu.nodes[name] = n
	all := map[string]string{}
	for _, o := range w.mu.nodes {
		all[o.name] = endpoint(o.name)
	}
	nodes := []*node{}
	for _, o := range w.mu.nodes {
		nodes = append(nodes, o)
	}
	w.mu.Unlock()
	for _, o := range nodes {
		if err = o.hub.SetPeers(all); err != nil && o == n {
			fail()
		}
	}
	n.done.Go(func() { _ = n.hub.Run(ctx) })
	n.done.Go(func() { _ = n.owner.Run(ctx) })
	n.done.Go(func() { _ = n.fan.Run(ctx) })
	n.done.Go(func() { n.follow(ctx) })
	w.must(state.Command{Introduce: &state.Member{Name: name, ServerID: "id-" + name, Boot: n.boot}})
	return n
}

// stop ends the process and discards all of its state.
func (n *node) stop() {
	n.cancel()
	n.done.Wait()
	if n.feed() != nil {
		n.feed().stop()
	}
	_ = n.index.Close()
	n.w.mu.Lock()
	delete(n.w.mu.nodes, n.name)
	n.w.mu.Unlock()
}

func (w *world) node(name string) *node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.nodes[name]
}

// feed returns the node's fake ingest loop, or nil.
func (n *node) feed() *feed { return n.fed.Load() }

// handler forwards a hub's callbacks to the node's owner and fan-out.
type handler struct{ n *node }

func (h handler) OnSession(s link.Session)            { h.n.owner.OnSession(s) }
func (h handler) OnSilence(s link.Session)            { h.n.owner.OnSilence(s) }
func (h handler) OnResume(s link.Session)             { h.n.owner.OnResume(s) }
func (h handler) OnPeer(s link.Session, up bool)      { h.n.fan.OnPeer(s, up) }
func (h handler) OnAck(s link.Session, n uint64)      { h.n.fan.OnAck(s, n) }
func (h handler) OnLapse(s link.Session, lapsed bool) { h.n.fan.OnLapse(s, lapsed) }

func (h handler) OnFrame(s link.Session, n uint64, b []byte) {
	if b[0] >= 8 && h.n.damage.CompareAndSwap(true, false) {
		b = b[:len(b)-1]
	}
	h.n.owner.OnFrame(s, n, b)
}

// report implements Config.Report by proposing the report to the world's state machine.
func (n *node) report(ctx context.Context, r state.Report) error {
	if n.w.strict {
		n.checkReport(r)
	}
	if err := transport.Sleep(ctx, 3*time.Millisecond); err != nil {
		return err
	}
	_, err := n.w.propose(state.Command{Report: &r})
	n.w.mu.Lock()
	n.w.mu.reports++
	n.w.mu.Unlock()
	return err
}

// checkReport records a failure unless the reported replicas are readable at the job's targets.
func (n *node) checkReport(r state.Report) {
	v := n.w.view()
	for _, j := range v.Jobs {
		if j.ID != r.Job {
			continue
		}
		for _, m := range j.Moves {
			to := n.w.node(m.To)
			if to == nil {
				continue
			}
			incarnations := func(yield func(indexer.Slot, uint64) bool) {
				for _, src := range v.Catalog.Sources() {
					for _, k := range src.Ranks {
						if v.Assignments[src.ID].Node == n.name && !yield(indexer.Slot(k.Slot), k.Incarnation) {
							return
						}
					}
				}
			}
			if not := to.owner.Unreadable(nil, to.owner.Mark(), v.Index, 1, indexer.PartitionID(m.Partition), incarnations); len(not) > 0 {
				n.w.failf("%s reports change %d, but slots %v of partition %d cannot be read at %s", n.name, j.ID, not, m.Partition, m.To)
			}
		}
	}
}

// renew implements Config.Renew by proposing a new incarnation, as ingest does.
func (n *node) renew(g indexer.GroupID, s indexer.Slot, incarnation uint64) {
	n.done.Go(func() {
		for _, wk := range n.w.view().Catalog.Workers() {
			for _, r := range wk.Ranks {
				if r.Incarnation == incarnation {
					n.w.mu.Lock()
					n.w.mu.renewals++
					n.w.mu.Unlock()
					_, _ = n.w.propose(state.Command{NewIncarnation: &state.NewIncarnation{Worker: wk.Name, Rank: r.Rank, Incarnation: incarnation}})
				}
			}
		}
	})
}

// follow applies each new view to the node after the configured lag.
func (n *node) follow(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case v := <-n.views:
			n.w.mu.Lock()
			var lag time.Duration
			if n.w.mu.lag != nil {
				lag = n.w.mu.lag(n.name)
			}
			n.w.mu.Unlock()
			if lag > 0 && transport.Sleep(ctx, lag) != nil {
				return
			}
			n.fan.SetView(v)
			n.mu.Lock()
			n.mu.view = v
			n.mu.Unlock()
			for _, r := range v.ToPurge[n.name] {
				n.retire(r)
			}
			n.proposeCaughtUp(ctx, v)
			if n.feed() != nil {
				n.feed().changed()
			}
		}
	}
}

// proposeCaughtUp reports reassigned slots as caught up, as ingest does. The feed has nothing to replay, so it
// reports them after only a short delay.
func (n *node) proposeCaughtUp(ctx context.Context, v *state.View) {
	for _, src := range v.Catalog.Sources() {
		for _, r := range src.Ranks {
			if r.CatchingUp && v.Assignments[src.ID].Node == n.name {
				n.done.Go(func() {
					if transport.Sleep(ctx, time.Millisecond) == nil {
						_, _ = n.w.propose(state.Command{CaughtUp: &state.CaughtUp{Worker: src.Worker, Rank: r.Rank, Incarnation: r.Incarnation}})
					}
				})
			}
		}
	}
}

// retire makes the owner purge an incarnation that another node wrote.
func (n *node) retire(r catalog.Retired) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.retired[r] || n.feed() != nil && n.feed().reports(r) {
		return
	}
	n.mu.retired[r] = true
	n.owner.Retire(r, func(err error) {
		if err == nil {
			n.done.Go(func() { _, _ = n.w.propose(state.Command{Purged: &state.Purged{Member: n.name, Slot: r}}) })
		}
	})
}

func (n *node) viewNow() *state.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.view
}

// read queries one path and checks each readable slot's score against its history.
func (n *node) read(p uint32, path []uint64) {
	w := n.w
	v := n.viewNow()
	if v == nil || !v.Ready(p, n.name) {
		return
	}
	incarnations := map[indexer.Slot]wire.SlotIncarnation{}
	for _, wk := range v.Catalog.Workers() {
		for _, r := range wk.Ranks {
			incarnations[indexer.Slot(r.Slot)] = wire.SlotIncarnation{Group: indexer.GroupID(wk.Group.ID), Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}
		}
	}
	if len(incarnations) == 0 {
		return
	}
	group := indexer.GroupID(1)
	acked := map[wire.SlotIncarnation]uint64{}
	w.mu.Lock()
	for _, l := range incarnations {
		if w.mu.histories[l] != nil {
			acked[l] = w.mu.feeds[l].w.Applied()
		}
	}
	w.mu.Unlock()
	mark := n.owner.Mark()
	r := n.index.NewReader()
	var out reference.Scores
	reference.Match(r, indexer.Query{Group: group, Partition: indexer.PartitionID(p), Locals: path}, &out)
	r.Close()
	unreadable := map[indexer.Slot]bool{}
	for _, s := range n.owner.Unreadable(nil, mark, ^uint64(0), group, indexer.PartitionID(p), func(yield func(indexer.Slot, uint64) bool) {
		for s, l := range incarnations {
			if !yield(s, l.Incarnation) {
				return
			}
		}
	}) {
		unreadable[s] = true
	}
	if v2 := n.viewNow(); !v2.Ready(p, n.name) {
		return
	}
	score := map[indexer.Slot]int{}
	for _, row := range out.Rows {
		score[row.Slot] = int(row.Depth)
	}
	for s, l := range incarnations {
		w.mu.Lock()
		w.mu.read.all++
		if unreadable[s] {
			w.mu.read.unreadable++
		} else {
			w.mu.read.complete++
		}
		w.mu.Unlock()
		if unreadable[s] {
			continue
		}
		low, high := 0, 0
		w.mu.Lock()
		h := w.mu.histories[l]
		w.mu.Unlock()
		if h != nil {
			low, high = h.bounds(indexer.PartitionID(p), path, acked[l])
		}
		if got := score[s]; got < low || got > high {
			w.failf("%s reads %d blocks of %v in partition %d, between %d and %d are justified (%d frames acknowledged)", n.name, got, l, p, low, high, acked[l])
		}
	}
}

// readLoop queries the node at random intervals until ctx is done.
func (n *node) readLoop(ctx context.Context, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, n.boot))
	for transport.Sleep(ctx, time.Duration(1+rng.IntN(12_000))*time.Microsecond) == nil {
		n.read(uint32(rng.IntN(int(n.w.partitions))), allPrompts[rng.IntN(len(allPrompts))])
	}
}
