package control

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// bootstrap adds a node and bootstraps a cluster on it.
func (w *world) bootstrap(name string) *node {
	n := w.add(name)
	id, err := Bootstrap(w.t.Context(), n.p().log, &testGossip{n}, BootstrapConfig{First: n.member(), ClusterID: "c", Partitions: parts, Replicas: 2, Protocol: w.protocol})
	if err != nil {
		w.t.Fatal(err)
	}
	n.set(func(p *process) { p.clusterID = id })
	return n
}

func (w *world) join(names ...string) {
	for _, name := range names {
		w.add(name).set(func(p *process) { p.clusterID = "c" })
	}
}

// cluster starts a cluster of n nodes, named n0, n1 and so on, and waits until it has settled.
func (w *world) cluster(n int) {
	w.bootstrap("n0")
	for i := 1; i < n; i++ {
		w.join(fmt.Sprint("n", i))
	}
	w.settle()
}

func (w *world) register(at string, n int) {
	w.t.Helper()
	w.registerAt(at, n, "", fmt.Sprintf("tcp://127.0.0.1:%d", n))
}

func (w *world) registerAt(at string, n int, home, endpoint string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
	defer cancel()
	r, err := w.ctl(at).Propose(ctx, state.Command{Register: &state.Registration{Node: home, Registration: catalog.Registration{
		Worker: fmt.Sprint(n), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: endpoint}}})
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		w.t.Fatalf("register at %s: %v", at, err)
	}
}

// leader returns the leader that a quorum confirms, or nil.
func (w *world) leader() *node {
	for _, n := range w.running() {
		if _, err := n.p().log.ReadIndex(w.ctx); err == nil {
			return n
		}
	}
	return nil
}
