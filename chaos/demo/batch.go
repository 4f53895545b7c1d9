package demo

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// batchInFlight is twice the slots of the busy engines.
	batchInFlight = 2 * busyEngines * busySlots
	// The batch begins after batchDelay, so that the demo first shows the chats alone.
	batchDelay = 10 * time.Second
	// recentWaits is the requests of a tenant whose median the demo shows.
	recentWaits = 31
)

// tenant is the clients that share an API key.
type tenant struct {
	key, tier string

	mu    sync.Mutex
	waits []time.Duration // for the first tokens of its latest requests
}

func (t *tenant) record(wait time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waits = append(t.waits[max(len(t.waits)+1-recentWaits, 0):], wait)
}

func (t *tenant) medianWait() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waits) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f s", slices.Sorted(slices.Values(t.waits))[len(t.waits)/2].Seconds())
}

// Waits returns a line with the recent times to first token of the users and of the batch.
func (c *Chat) Waits() string {
	return fmt.Sprintf("median first token: chats %s, a flex batch that fills the engines %s\n", c.users.medianWait(), c.batch.medianWait())
}

// runBatch sends one request after another. The prompts are short, so they evict few chats.
func (u chatUser) runBatch(ctx context.Context) {
	for pause := batchDelay; transport.Sleep(ctx, pause) == nil; {
		pause = 0
		if _, err := u.send(ctx, []chatMessage{{"user", randomWords(u.random, 10, 40)}}); err != nil {
			pause = time.Second // the dashboard counts failed requests
		}
	}
}
