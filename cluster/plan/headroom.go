package plan

import (
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
)

// How far each kind of move may fill its target. Work leaves a member above budget.TightUtilization, down to balanceUtilization.
// The gap between the two keeps that work from returning.
const (
	balanceUtilization = 0.80
	repairUtilization  = budget.TightUtilization
	streamUtilization  = budget.FullUtilization // for a stream that must move
)

// maxAwaitedReports bounds the wait for a member to free its former replicas, or to get in sync. It may never do so.
const maxAwaitedReports = 40

// Memory is a member's report. A Usage without a budget has no limit.
type Memory struct {
	Usage  budget.Usage
	Blocks uint64 // in its replicas at that time
	Former uint64 // those of them that it no longer owns, and has yet to free
	// OutOfSync is set if its replicas may lack workers, so that their sizes may be too low.
	OutOfSync bool
	// Skipped is set, and nothing else, if the member was not asked for a report.
	Skipped bool
}

// Headroom is one measurement of the members' memory. It is immutable. A member that it lacks gets no blocks, and the
// zero value lacks all.
//
// It predicts a member's usage from the difference between its work then and in a later view. A plan is therefore
// right even if the moves of earlier plans are not measured yet, or only in part.
type Headroom struct {
	view    *state.View            // at the measurement
	held    *Loads                 // blocks, without write rates
	stream  [shard.Stripes]float64 // blocks of an average source of each stripe
	cost    work                   // bytes per block
	members map[string]measured
}

// work is an amount of replicas and of streams, in blocks.
type work struct{ replicas, streams float64 }

func (w work) plus(o work) work  { return work{w.replicas + o.replicas, w.streams + o.streams} }
func (w work) minus(o work) work { return work{w.replicas - o.replicas, w.streams - o.streams} }

type measured struct {
	usage   budget.Usage
	work    work
	former  work
	unfreed work // see carried
	freeing int  // how many reports in a row have had former replicas
	syncing int  // how many reports it has made, if all were OutOfSync; otherwise 0
}

// NewHeadroom combines the reports with the held blocks of the same time. A member without a report keeps its entry in
// before, which may be nil. stripeFrom is as for NewLoads.
func NewHeadroom(v *state.View, held ByStripe, stripeFrom uint64, reports map[string]Memory, before *Headroom) *Headroom {
	r := &Headroom{view: v, held: NewLoads(len(v.Owners), held, nil, stripeFrom), members: map[string]measured{}}
	var sources [shard.Stripes]float64
	for _, m := range v.Members {
		for s, n := range v.Workload(m.Name).ByStripe {
			sources[s] += float64(n)
		}
	}
	for _, stripes := range held {
		for s, blocks := range stripes {
			r.stream[s] += float64(blocks)
		}
	}
	for s := range r.stream {
		r.stream[s] = math.Ceil(r.stream[s] / max(1, sources[s])) // whole numbers add up alike in any order
	}
	streams := map[string]float64{}
	for _, m := range v.Members {
		for s, n := range v.Workload(m.Name).ByStripe {
			streams[m.Name] += float64(n) * r.stream[s]
		}
	}
	var bytes, blocks work
	for _, m := range v.Members {
		if report, ok := reports[m.Name]; ok && !report.Skipped {
			r.members[m.Name] = measured{
				usage:   report.Usage,
				work:    work{float64(report.Blocks), streams[m.Name]},
				former:  work{replicas: float64(report.Former)},
				freeing: before.freeingAt(report, m.Name),
				syncing: before.syncingAt(report, m.Name),
			}
		} else if before != nil && before.Knows(m.Name) {
			r.members[m.Name] = r.carried(m, before, report.Skipped)
		}
		// The memory of a member without blocks is a fixed cost.
		x := r.members[m.Name]
		if x.usage.Index > 0 && x.work.replicas > 0 {
			bytes.replicas, blocks.replicas = bytes.replicas+float64(x.usage.Index), blocks.replicas+x.work.replicas
		}
		if x.usage.Ingest > 0 && x.work.streams > 0 {
			bytes.streams, blocks.streams = bytes.streams+float64(x.usage.Ingest), blocks.streams+x.work.streams
		}
	}
	r.cost = work{bytes.replicas / max(1, blocks.replicas), bytes.streams / max(1, blocks.streams)}
	return r
}

// carried returns the earlier entry of a member without a report. Nothing shows that it has freed the replicas
// that it loses meanwhile. They count only while it is skipped, because a report that keeps failing must not block
// a repair.
func (r *Headroom) carried(member state.Member, before *Headroom, skipped bool) measured {
	m := before.members[member.Name]
	m.freeing = 0
	earlier, _ := before.view.Member(member.Name)
	restarted := earlier.Boot != member.Boot
	if restarted || !skipped {
		m.unfreed = work{}
		return m
	}
	for part := range uint32(len(before.view.Owners)) {
		if lost := before.view.Received(part, member.Name) &^ r.view.Received(part, member.Name); lost != 0 {
			m.unfreed.replicas += max(before.held.of(part, lost), r.held.of(part, lost)) // a new owner may still be empty
		}
	}
	return m
}

// unfreed returns a member's unfreed replicas in a later view. A process that has started since holds none of them.
func (r *Headroom) unfreed(member string, later *state.View) work {
	then, _ := r.view.Member(member)
	if now, _ := later.Member(member); now.Boot != then.Boot {
		return work{}
	}
	return r.members[member].unfreed
}

// freeingAt returns measured.freeing for a member's next report. r may be nil.
func (r *Headroom) freeingAt(next Memory, member string) int {
	switch {
	case next.Former == 0:
		return 0
	case r == nil:
		return 1
	}
	return r.members[member].freeing + 1
}

// syncingAt returns measured.syncing for a member's next report. r may be nil.
func (r *Headroom) syncingAt(next Memory, member string) int {
	switch {
	case !next.OutOfSync:
		return 0
	case r == nil || !r.Knows(member):
		return 1
	case r.showsSizes(member):
		return 0
	}
	return r.members[member].syncing + 1
}

// showsSizes reports whether a member's reports have shown the whole sizes of its replicas. Later measurements keep
// those sizes while it is out of sync.
func (r *Headroom) showsSizes(member string) bool {
	syncing := r.members[member].syncing
	return r.Knows(member) && (syncing == 0 || syncing >= maxAwaitedReports)
}

// Knows reports whether a member has been measured.
func (r *Headroom) Knows(member string) bool {
	_, known := r.members[member]
	return known
}

// Awaits reports whether a member may have more headroom in v than it seems to, which only a new measurement can show.
// The former replicas of its last report count only during a leave. Every move leaves some, and other moves can be planned later.
func (r *Headroom) Awaits(member string, v *state.View) bool {
	if !r.Knows(member) || r.unfreed(member, v) != (work{}) {
		return true
	}
	freeing := r.members[member].freeing
	leaves := func(m state.Member) bool { return m.Phase == state.Leaving }
	return freeing > 0 && freeing < maxAwaitedReports && slices.ContainsFunc(v.Members, leaves)
}

// Utilization returns the highest measured budget.Usage.Utilization.
func (r *Headroom) Utilization() (most float64) {
	for _, m := range r.members {
		most = max(most, m.usage.Utilization())
	}
	return most
}

// Binds reports whether the measurement can affect a plan. r may be nil.
func (r *Headroom) Binds(v *state.View) bool {
	return r != nil && v.NumAssignments() > 0 && (r.scarce() || slices.ContainsFunc(v.Members, func(m state.Member) bool { return !r.Knows(m.Name) }))
}

// scarce reports whether some member could not do all the work.
func (r *Headroom) scarce() bool {
	for name := range r.members {
		if r.predict(name, work{r.held.total, r.held.total}).Utilization() > balanceUtilization {
			return true
		}
	}
	return false
}

func (r *Headroom) predict(member string, w work) budget.Usage {
	m := r.members[member]
	more := w.minus(m.work)
	return m.usage.With(int64(more.replicas*r.cost.replicas), int64(more.streams*r.cost.streams))
}

func (r *Headroom) bytes(w work) uint64 {
	return uint64(w.replicas*r.cost.replicas + w.streams*r.cost.streams)
}

// tally sums each member's work during one plan. Work counts at both ends until its move is complete, and a replica
// until a measurement shows that it was freed. The zero value has no limits.
type tally struct {
	headroom     *Headroom
	has, leaving map[string]work
}

func newTally(v *state.View, headroom *Headroom) tally {
	t := tally{headroom, map[string]work{}, map[string]work{}}
	for part, owners := range v.Owners {
		for _, o := range owners {
			t.move(t.replica(uint32(part), o.Stripes()), "", o.Name)
		}
	}
	for name, m := range headroom.members {
		t.move(m.former.plus(headroom.unfreed(name, v)), name, name)
	}
	for part := uint32(0); headroom.view != nil && int(part) < len(v.Owners); part++ {
		for _, name := range headroom.view.Receivers(part) {
			t.move(t.replica(part, headroom.view.Received(part, name)&^v.Received(part, name)), name, name)
		}
	}
	for _, j := range v.Jobs {
		for _, m := range j.Moves {
			t.move(t.replica(m.Partition, m.Stripes()&^v.Owned(m.Partition, m.To)), m.Drop, m.To)
		}
	}
	for _, m := range v.Members {
		for stripe, n := range v.Workload(m.Name).ByStripe {
			t.move(work{streams: float64(n) * t.stream(shard.Stripe(stripe)).streams}, "", m.Name)
		}
	}
	for _, id := range v.Handovers() {
		if a := v.Assignment(id); a.Handover.Offered() {
			t.move(t.stream(v.SourceStripe(id)), a.Node, a.Handover.To)
		}
	}
	return t
}

func (t tally) replica(partition uint32, stripes shard.StripeSet) work {
	switch {
	case t.headroom == nil:
		return work{}
	case t.headroom.held == nil:
		return work{replicas: 1} // it may have blocks
	}
	return work{replicas: t.headroom.held.of(partition, stripes)}
}

func (t tally) stream(s shard.Stripe) work {
	if t.headroom == nil {
		return work{}
	}
	return work{streams: t.headroom.stream[s]}
}

func (t tally) meanStream(sources int) work {
	if t.headroom == nil || t.headroom.held == nil {
		return work{}
	}
	return work{streams: t.headroom.held.total / float64(sources)}
}

// move records that work goes to a member. from is "" for a new replica.
func (t tally) move(w work, from, to string) {
	if t.headroom != nil {
		t.has[to], t.leaving[from] = t.has[to].plus(w), t.leaving[from].plus(w)
	}
}

// utilization returns a member's highest utilization during the moves, given further work.
func (t tally) utilization(member string, w work) float64 {
	if t.headroom == nil {
		return 0
	}
	return t.headroom.predict(member, t.has[member].plus(w)).Utilization()
}

// utilizationWithout returns a member's utilization after the moves, if further work leaves.
func (t tally) utilizationWithout(member string, w work) float64 {
	return t.utilization(member, work{}.minus(w).minus(t.leaving[member]))
}

// excess returns how far work would take a member above a utilization. A stream adds nothing to a full index.
func (t tally) excess(member string, w work, limit float64) float64 {
	switch {
	case w == work{}:
		return 0
	case w.replicas > 0 && !t.headroom.Knows(member):
		return math.Inf(1)
	}
	u := t.headroom.predict(member, t.has[member].plus(w))
	if w.replicas == 0 {
		u.IndexLimit = 0
	}
	return max(0, u.Utilization()-limit)
}

func (t tally) fits(member string, w work, limit float64) bool {
	return t.excess(member, w, limit) == 0
}

// free returns the blocks of further replicas that fit.
func (t tally) free(member string, limit float64) float64 {
	if !t.headroom.Knows(member) {
		return 0
	}
	u, bytes := t.headroom.predict(member, t.has[member]), math.Inf(1)
	if u.Budget > 0 {
		bytes = limit*float64(u.Usable()) - float64(u.Needed)
	}
	if u.IndexLimit > 0 {
		bytes = min(bytes, limit*float64(u.IndexLimit)-float64(u.Index))
	}
	return max(0, bytes) / max(1, t.headroom.cost.replicas)
}

// emptiest returns the member in which work fits best, or "". eligible may be nil.
func (t tally) emptiest(members []shard.Member, w work, limit float64, eligible func(shard.Member) bool) (name string) {
	least := math.Inf(1)
	for _, m := range members {
		if utilization := t.utilization(m.Name, w); utilization < least && t.fits(m.Name, w, limit) && (eligible == nil || eligible(m)) {
			name, least = m.Name, utilization
		}
	}
	return name
}
