package pressure

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// AppendBacklogs appends the current backlogs of this node and of the other members, as far as they can affect a score.
func (m *Monitor) AppendBacklogs(dst []local.Backlog) []local.Backlog {
	now := time.Now()
	first := len(dst)
	dst = m.appendOwnBacklogs(dst, now)
	for x := range m.notices.valid {
		for _, b := range x.Backlogs {
			if now.Sub(x.received) > renewEvery+2*noticeEvery { // further workers may have fallen behind
				b.Workers = ""
			}
			dst = append(dst, b)
		}
	}
	if len(dst) == first {
		return dst
	}
	r := m.roles()
	kept := slices.DeleteFunc(dst[first:], func(b local.Backlog) bool { return !r.affectsScores(b) })
	return dst[:first+len(kept)]
}

// CaughtUp returns when a backlog of any member last ended, or the zero time.
func (m *Monitor) CaughtUp() time.Time {
	if at := m.notices.caughtUp.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// Struggles reports whether another member is behind, overloaded or quarantined.
func (m *Monitor) Struggles(name string) bool {
	member, _ := m.deps.Peers.View().Member(name)
	latest := m.notices.of(name)
	return !member.Quarantine.IsZero() || len(latest.Backlogs) > 0 || latest.Overloaded
}

func (m *Monitor) appendOwnBacklogs(dst []local.Backlog, now time.Time) []local.Backlog {
	// A stalled node's replicas are out of service. Its streams stay announced: the replicas that they feed are read
	// again as soon as the stall ends, sooner than a new notice could arrive.
	if m.deps.Stalled() == "" {
		dst = m.appendReplicaBacklogs(dst)
	}
	return m.node().AppendBacklogs(dst, now)
}

func (m *Monitor) appendReplicaBacklogs(dst []local.Backlog) []local.Backlog {
	self := m.deps.Peers.Self()
	if lag := m.deps.Hub.Lag(); lag >= transport.LateAfter {
		dst = append(dst, local.Backlog{Node: self, Replicas: true, Age: lag, Cause: m.causeOfLateFrames(lag)})
	}
	if lag := time.Duration(m.transitLag.Load()); lag >= admission.MarkFrom {
		dst = append(dst, local.Backlog{Node: self, Replicas: true, Age: lag, Cause: m.causeOfLateFrames(lag)})
	}
	return dst
}

// causeOfLateFrames blames the network unless the frames spent most of their lag in this process, or it reads late.
func (m *Monitor) causeOfLateFrames(lag time.Duration) stream.Cause {
	if 2*m.deps.Hub.OwnLag() > lag {
		return stream.CPU
	}
	return cmp.Or(stream.Cause(m.own.Pressure().Cause), stream.Network)
}

// roles is what the members do in one view, by name. It is immutable.
type roles struct {
	view       *state.View
	ingests    map[string]bool // has a stream, or is offered one
	onlyPushed map[string]bool // has streams, none of which can move
	owns       map[string]bool // has a replica, or is the target of a move
	isolated   map[string]bool // by a quarantine
}

// roles returns those of the current view.
func (m *Monitor) roles() *roles {
	v := m.deps.Peers.View()
	if r := m.latestRoles.Load(); r != nil && r.view == v {
		return r
	}
	r := rolesIn(v)
	m.latestRoles.Store(r)
	return r
}

func rolesIn(v *state.View) *roles {
	r := &roles{
		view:       v,
		ingests:    map[string]bool{},
		onlyPushed: map[string]bool{},
		owns:       map[string]bool{},
		isolated:   map[string]bool{},
	}
	for _, x := range v.Members {
		w := v.Workload(x.Name)
		r.ingests[x.Name] = w.Sources > 0
		r.onlyPushed[x.Name] = w.Sources > 0 && w.Movable() == 0
	}
	for _, id := range v.Handovers() {
		r.ingests[v.Assignment(id).Handover.To] = true
	}
	for _, owners := range v.Owners {
		for _, o := range owners {
			r.owns[o.Name] = true
		}
	}
	for _, j := range v.Jobs { // this view may be older than a response's
		for name := range j.Boots {
			r.owns[name] = true
		}
	}
	for _, x := range v.Members {
		r.isolated[x.Name] = x.Quarantine.Isolated()
	}
	return r
}

// affectsScores reports whether any response can depend on a backlog. A slow node learns late that its streams and
// replicas have moved.
func (r *roles) affectsScores(b local.Backlog) bool {
	if b.Replicas {
		return r.owns[b.Node]
	}
	return r.ingests[b.Node]
}

// Delays reports whether a backlog of streams can include the events of one of the workers.
func (m *Monitor) Delays(b local.Backlog, workers []string) bool {
	r := m.roles()
	return slices.ContainsFunc(workers, func(id string) bool { return r.delays(b, id) })
}

func (r *roles) delays(b local.Backlog, worker string) bool {
	if !b.Workers.MayHold(worker) {
		return false
	}
	w, _ := r.view.Catalog.Worker(worker)
	return slices.ContainsFunc(w.Ranks, func(rank catalog.Rank) bool {
		s, _ := r.view.Catalog.SlotSource(w.Group.ID, rank.Slot)
		a := r.view.Assignment(s.ID)
		return a.Node == b.Node || a.Handover.To == b.Node
	})
}
