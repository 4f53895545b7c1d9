package sim

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/control"
)

// This file checks that faults leave nothing behind: a cluster that has converged must scale out like a new one.

const (
	// shareWithin is how long a starting node may wait for its share. TestAftermathWithoutFaults keeps it close to
	// the time that a cluster without faults needs.
	shareWithin = 3 * time.Second
	// restFor lets the former owners of the last moves stop serving.
	restFor = tServe + slack
)

// checkAftermath changes the leader of a converged cluster and joins a node. A new leader knows only what is in the
// Raft log, so a third of the seeds join first, under the leader that has seen the faults. The engines are idle until the end.
func (w *world) checkAftermath() {
	w.logf("the aftermath begins")
	w.inAftermath = true
	if w.cfg.Holes {
		w.counts.KeptHoles++
		w.endHoles()
		w.awaitParity()
	}
	stages := [][]func(){
		{w.prepareStreams, w.transferLeadership, w.joinForShare},
		{w.prepareStreams, w.restartLeader, w.joinForShare},
		{w.prepareStreams, w.joinForShare, w.restartLeader},
	}[w.rng.IntN(3)]
	for _, stage := range append(stages, w.awaitParity) {
		if !w.failed() {
			stage()
		}
	}
}

// require fails the run unless the problem ends within the limit.
func (w *world) require(limit time.Duration, problem func() string) {
	if last := w.awaitAll(limit, problem); last != "" {
		w.fail("aftermath: after %v, %s", limit, last)
		w.logDeficits()
		w.logf("streams:%s", w.streams())
		w.logf("logs:%s", w.logs())
	}
}

// logDeficits reports the leader's own explanation of unequal shares.
func (w *world) logDeficits() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if n := pick(w.up(), 0); n != nil {
		deficits, err := n.member.Control().Deficits(ctx)
		w.logf("deficits: %+v, error: %v", deficits, err)
	}
}

// endHoles lets streams move in a schedule with Config.Holes. It restarts the engines, which ends the claims below their holes.
func (w *world) endHoles() {
	if !w.cfg.Holes {
		return
	}
	w.logf("the engines restart, and evict only leaves from now on")
	w.cfg.Holes = false
	for _, e := range w.engines {
		e.restart()
		w.batch(e) // awaitParity may have published already, and needs a batch of this run
	}
}

// prepareStreams adds engines until a further node has a share of at least one stream, and lets the cluster rest.
func (w *world) prepareStreams() {
	for len(w.engines) <= len(w.up()) {
		w.addEngine()
	}
	w.require(shareWithin, w.unregisteredEngine)
	w.tick(restFor / 2)
	for _, e := range w.engines {
		e.addMarkers()
		e.send()
	}
	w.tick(restFor / 2)
}

// leader returns the name of the leader, as the first running node knows it, or "".
func leader(w *world) string {
	for _, m := range w.up()[0].member.Control().Members() {
		if m.Role == control.RoleLeader {
			return m.Name
		}
	}
	return ""
}

// transferLeadership makes another voter stand for election. A leader that is the only voter restarts instead.
func (w *world) transferLeadership() {
	former := leader(w)
	for _, m := range w.up()[0].member.Control().Members() {
		if m.Role != control.RoleVoter {
			continue
		}
		w.logf("%s takes the leadership from %s", m.Name, former)
		var asked time.Time
		w.require(shareWithin, func() string {
			now := leader(w)
			if now != former && now != "" {
				return ""
			}
			if time.Since(asked) > time.Second { // a candidate that lacks the latest entry loses
				asked = time.Now()
				w.raft.timeOut(m.Name)
			}
			return "there is no new leader"
		})
		return
	}
	w.restartLeader()
}

// timeOut gives a node the request with which a Raft leader names its successor.
func (r *raftNet) timeOut(name string) {
	r.mu.Lock()
	successor := r.mu.at[raft.ServerAddress(name)]
	r.mu.Unlock()
	successor.consumer <- raft.RPC{
		Command:  &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}},
		RespChan: make(chan raft.RPCResponse, 1),
	}
}

// restartLeader stops the leader gracefully, starts it again, and requires it to regain its share.
func (w *world) restartLeader() {
	n := w.named(leader(w))
	if n == nil {
		w.fail("aftermath: the cluster has no leader")
		return
	}
	w.logf("the leader %s restarts", n.name)
	n.shutDown()
	w.require(endsWithin, func() string {
		if !n.gone {
			return n.name + " does not end"
		}
		return ""
	})
	if n.gone {
		w.restart(n)
		w.requireShare(n)
	}
}

func (w *world) joinForShare() {
	n := w.addNode(false)
	w.logf("%s joins", n.name)
	w.requireShare(n)
}

func (w *world) requireShare(n *node) {
	began := time.Now()
	w.require(shareWithin, func() string { return w.shareProblem(n) })
	w.logf("%s waited %v for its share", n.name, time.Since(began))
	w.counts.LongestJoin = max(w.counts.LongestJoin, time.Since(began))
}

// shareProblem returns what a node lacks of its share of the streams and replicas, or "".
func (w *world) shareProblem(n *node) string {
	if !n.up() {
		return n.name + " is not a member"
	}
	v := w.view()
	share := v.NumAssignments() / len(v.Members)
	if w.cfg.Bandwidth > 0 { // these streams are balanced by their measured rates, which differ
		share = (share + 1) / 2
	}
	streams := 0
	for _, a := range v.AllAssignments() {
		if a.Node == n.name && a.Handover.ID == 0 {
			streams++
		}
	}
	if streams < share {
		return fmt.Sprintf("%s has %d of %d streams, and its share is %d", n.name, streams, v.NumAssignments(), share)
	}
	return w.layoutProblem(v)
}
