package queue

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// The scores of a request's arrival lack what the requests ahead of it compute while it waits.
func TestWaitingRequestFindsThePrefixOfOneAheadOfIt(t *testing.T) {
	g := fullRig(t, 4)
	ask := func(document uint32) *job {
		j := g.newJob(batch, 0, 10)
		j.Prompt = policy.NewPrompt(slices.Repeat([]uint32{document}, 16_000), 0)
		j.Prompt.Streamed = true
		return j.add()
	}
	var first []*job
	for document := range uint32(8) {
		first = append(first, ask(document))
	}
	g.clients(200, batch, 200, 60)
	var second []*job
	for document := range uint32(8) {
		second = append(second, ask(document))
	}
	g.run(2 * time.Minute)
	for i, j := range second {
		if j.sentAt < first[i].finishes+5*time.Second {
			t.Fatalf("document %d: the second request was sent at %v, just after the first", i, j.sentAt)
		}
		if j.engine != first[i].engine || j.booking.Credited == 0 {
			t.Errorf("document %d went to engine %d, and then to %d with a credit of %d", i, first[i].engine, j.engine, j.booking.Credited)
		}
	}
	later := ask(0)
	g.run(2 * time.Minute)
	if !later.ended || later.booking.Credited > 0 {
		t.Errorf("ended %v with a credit of %d, although its scores show an eviction", later.ended, later.booking.Credited)
	}
}
