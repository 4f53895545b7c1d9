package query

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxLostNames limits api.EventsLost.Instances.
const maxLostNames = 16

// Doubts describes the ranks of a roster whose scores may be wrong, whatever the prompt. It changes only with its
// causes, so each form is derived once, for the first query that needs it. It is immutable.
type Doubts struct {
	// ByRank, ByWorker and EventsLost return the forms that responses have.
	ByRank     func() []api.RankDoubt
	ByWorker   func() []api.Doubt
	EventsLost func() api.EventsLost

	workers []Worker
	byPlace []catalog.Doubts
	all     catalog.Doubts // their union
	encoded [numEncodings]atomic.Pointer[[]byte]
}

// Encoding names a serialization of Doubts.ByWorker.
type Encoding int

// The encodings.
const (
	JSON Encoding = iota
	Msgpack
	numEncodings
)

var doubtEncoders = [numEncodings]func([]byte, []api.Doubt) []byte{JSON: appendDoubtList, Msgpack: packDoubtList}

// newDoubts returns nil if no rank has a doubt. It keeps both slices.
func newDoubts(workers []Worker, byPlace []catalog.Doubts) *Doubts {
	var all catalog.Doubts
	for _, d := range byPlace {
		all |= d
	}
	if all == 0 {
		return nil
	}
	d := &Doubts{workers: workers, byPlace: byPlace, all: all}
	d.ByRank = sync.OnceValue(d.listByRank)
	d.ByWorker = sync.OnceValue(d.listByWorker)
	d.EventsLost = sync.OnceValue(d.countEventsLost)
	return d
}

// Of returns the doubts of a worker's ranks.
func (d *Doubts) Of(w *Worker) (all catalog.Doubts) {
	for _, one := range d.byPlace[w.First:w.End] {
		all |= one
	}
	return all
}

// encodedDoubts returns the field "doubts" of a response, or nil if it has none. A query without limits gets the whole
// model's list, which is kept for later queries.
func (r *Result) encodedDoubts(l *Limits, e Encoding) []byte {
	d := r.Doubts
	if d == nil {
		return nil
	}
	if !l.None() {
		return r.limited.encode(r, l, e)
	}
	if kept := d.encoded[e].Load(); kept != nil {
		return *kept
	}
	b := doubtEncoders[e](nil, d.ByWorker())
	d.encoded[e].Store(&b)
	return b
}

// DescribeDoubts lists the doubts of one rank, with their explanations.
func DescribeDoubts(doubts catalog.Doubts) (list []api.Doubt) {
	for one := range doubts.Each {
		d := describeDoubt(one)
		d.Text = one.Reason().Text
		list = append(list, d)
	}
	return list
}

func describeDoubt(one catalog.Doubts) api.Doubt {
	r := one.Reason()
	return api.Doubt{Reason: r.Name, TooLow: r.Direction&catalog.TooLow != 0, TooHigh: r.Direction&catalog.TooHigh != 0}
}

func (d *Doubts) listByRank() (list []api.RankDoubt) {
	for one := range d.all.Each {
		named := describeDoubt(one)
		out := api.RankDoubt{Reason: named.Reason, TooLow: named.TooLow, TooHigh: named.TooHigh, All: true}
		for p, doubts := range d.byPlace {
			if doubts&one != 0 {
				out.Add(p)
			} else {
				out.All = false
			}
		}
		if out.All {
			out.Bits = nil
		}
		list = append(list, out)
	}
	return list
}

func (d *Doubts) listByWorker() (list []api.Doubt) {
	for one := range d.all.Each {
		out := describeDoubt(one)
		for i := range d.workers {
			if w := &d.workers[i]; d.Of(w)&one != 0 {
				out.Instances = append(out.Instances, w.Instance)
			}
		}
		if len(out.Instances) == len(d.workers) {
			out.All = true
			out.Instances = nil
		}
		list = append(list, out)
	}
	return list
}

func (d *Doubts) countEventsLost() (lost api.EventsLost) {
	for i := range d.workers {
		w := &d.workers[i]
		before := lost.Ranks
		for _, doubts := range d.byPlace[w.First:w.End] {
			if doubts&catalog.DoubtEventsLost != 0 {
				lost.Ranks++
			}
		}
		if lost.Ranks > before && len(lost.Instances) < maxLostNames {
			lost.Instances = append(lost.Instances, w.Instance)
		}
	}
	return lost
}

// mergedDoubts is a roster's Doubts together with uncommitted ones.
type mergedDoubts struct {
	uncommitted *catalog.Uncommitted
	doubts      *Doubts
}

// doubtsWith returns the roster's doubts and those in u, or nil if there are none.
func (r *Roster) doubtsWith(u *catalog.Uncommitted) *Doubts {
	if u == nil {
		return r.doubts
	}
	if kept := r.merged.Load(); kept != nil && kept.uncommitted == u {
		return kept.doubts
	}
	byPlace := make([]catalog.Doubts, len(r.Ranks))
	for p := range byPlace {
		byPlace[p] = u.Doubts(r.Group, r.rankAt(Place(p)))
	}
	doubts := newDoubts(r.Workers, byPlace)
	r.merged.Store(&mergedDoubts{u, doubts})
	return doubts
}

// withEnded adds the doubts that have ended since an earlier view of the group, because a read that began
// in that view may predate their end. doubts belongs to the roster.
func (r *Roster) withEnded(doubts *Doubts, earlier *catalog.Group) *Doubts {
	current := r.doubted
	if doubts != nil {
		current = doubts.byPlace
	}
	var byPlace []catalog.Doubts
	for slot := range r.Group.ChangedSlots(earlier) {
		was := earlier.Rank(slot)
		if was == nil || was.Incarnation != incarnationOf(r.Group, slot) {
			continue
		}
		p := r.places[slot]
		ended := earlier.Doubts(was) &^ current[p]
		if ended == 0 {
			continue
		}
		if byPlace == nil {
			byPlace = slices.Clone(current)
		}
		byPlace[p] |= ended
	}
	if byPlace == nil {
		return doubts
	}
	return newDoubts(r.Workers, byPlace)
}
