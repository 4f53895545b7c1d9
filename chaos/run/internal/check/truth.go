package check

import (
	"sort"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
)

// Truth indexes the engines' caches over time. The history may grow between calls.
type Truth struct {
	h       *History
	indexed int          // batches
	held    [][][]moment // by worker and prompt
	batches [][]Batch    // by worker
}

type moment struct {
	at   time.Duration
	held uint64
}

// NewTruth returns the index of a history whose workers and prompts are set.
func NewTruth(h *History) *Truth {
	t := &Truth{h: h, held: make([][][]moment, len(h.Workers)), batches: make([][]Batch, len(h.Workers))}
	for w := range t.held {
		t.held[w] = make([][]moment, len(h.Prompts))
	}
	t.update()
	return t
}

func (t *Truth) update() {
	for _, b := range t.h.Batches[t.indexed:] {
		t.batches[b.Worker] = append(t.batches[b.Worker], b)
		for _, c := range b.Changes {
			t.held[b.Worker][c.Prompt] = append(t.held[b.Worker][c.Prompt], moment{b.At, c.Held})
		}
	}
	t.indexed = len(t.h.Batches)
}

// bounds returns the lowest and highest score that was true between two times.
func (t *Truth) bounds(worker, prompt int, from, to time.Duration) (least, most int) {
	list := t.held[worker][prompt]
	next := sort.Search(len(list), func(i int) bool { return list[i].at > from })
	low, high := model.Envelope(func(yield func(model.Moment) bool) {
		var first model.Moment
		if next > 0 {
			first[0] = list[next-1].held
		}
		more := yield(first)
		for i := next; more && i < len(list) && list[i].at <= to; i++ {
			more = yield(model.Moment{list[i].held})
		}
	})
	return low[0], high[0]
}

// between returns a worker's batches in a period.
func (t *Truth) between(worker int, from, to time.Duration) []Batch {
	list := t.batches[worker]
	list = list[sort.Search(len(list), func(i int) bool { return list[i].At >= from }):]
	return list[:sort.Search(len(list), func(i int) bool { return list[i].At > to })]
}

// Exact reports whether a response is unmarked and as current as without a fault.
func (t *Truth) Exact(r *Response) bool {
	t.update()
	if !r.Unmarked() {
		return false
	}
	from := oldest(t.h, r, nil)
	for w, score := range r.Scores {
		if least, most := t.bounds(w, r.Prompt, from, r.Done); score < least || score > most {
			return false
		}
	}
	return true
}

// age returns how long before a response its score was last true, to the millisecond.
func (t *Truth) age(r *Response, worker int, limit time.Duration) time.Duration {
	return time.Millisecond * time.Duration(sort.Search(int(limit/time.Millisecond), func(ms int) bool {
		least, most := t.bounds(worker, r.Prompt, r.Sent-time.Duration(ms)*time.Millisecond, r.Done)
		return least <= r.Scores[worker] && r.Scores[worker] <= most
	}))
}

// shares reports whether two prompts have the same block at a position.
func (t *Truth) shares(a, b, block int) bool {
	p, q := t.h.Prompts[a], t.h.Prompts[b]
	return block < len(p) && block < len(q) && p[block] == q[block]
}
