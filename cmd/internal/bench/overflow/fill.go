package overflow

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	turns, batchesPerTurn = 7, 4
	// deviceConversations fit on a worker's device, unless the fleet would have fewer than minWorkers or more
	// than Config.MaxWorkers.
	deviceConversations, minWorkers = 10, 8
	// Caches fill in steps of at most maxStep bytes of events, and one byte per block of the fleet.
	maxStep = 16 * mib
	// fillReplay is the batches that a replay buffer keeps meanwhile.
	fillReplay = 200
)

// shape returns a fleet that holds the given blocks on its devices.
func (t *trial) shape(blocks int) pacedfleet.Config {
	conversation := t.Tokens / t.PageSize
	c := pacedfleet.Config{
		Workers: max(minWorkers, min(t.MaxWorkers, blocks/(deviceConversations*conversation))), PageSize: t.PageSize, PromptBlocks: conversation / turns,
		Turns: turns, Batches: batchesPerTurn, Seed: t.Seed, Dynamo: t.dynamo,
	}
	c.Capacity = blocks / c.Workers
	if !t.dynamo {
		c.Libzmq, c.Replay = true, true
	}
	return c
}

// open starts the nodes and an empty fleet.
func (t *trial) open(nodes int, c pacedfleet.Config) (err error) {
	if c.Capacity < t.Tokens/t.PageSize {
		return fmt.Errorf("a cache of %d blocks holds no conversation: lower -tokens, or use a larger fleet", c.Capacity)
	}
	if t.fleet, err = pacedfleet.Open(t.ctx, c); err != nil {
		return err
	}
	return t.startNodes(nodes)
}

// register registers the workers from to to-1.
func (t *trial) register(from, to int) error {
	var group errgroup.Group
	group.SetLimit(16)
	for i := from; i < to; i++ {
		r := t.fleet.Registration(i)
		group.Go(func() error {
			return t.await("a registration", func() error {
				_, err := t.serving()[0].HTTP.Register(t.ctx, r)
				return err
			})
		})
	}
	return group.Wait()
}

// subscribe registers the first n workers, which announce the system prompt once they have subscribers.
func (t *trial) subscribe(n int) error {
	if err := t.register(0, n); err != nil {
		return err
	}
	return t.await("the subscriptions", func() error {
		for i := range n {
			if !t.fleet.Subscribed(i) {
				return fmt.Errorf("worker %s has no subscriber", pacedfleet.ID(i))
			}
		}
		for i := range n {
			t.fleet.Announce(i)
		}
		return nil
	})
}

// allRead returns nil if the nodes have read all that the fleet has published.
func (t *trial) allRead() error {
	read := make([]bool, t.fleet.Workers)
	for _, n := range t.serving() {
		var workers []struct { // a part of api.Worker, which is slow to decode
			Instance  api.ID `json:"instance_id"`
			Listeners map[string]struct{ Sequence *uint64 }
		}
		if err := n.HTTP.Get(t.ctx, "/workers", nil, &workers); err != nil {
			return err
		}
		for _, w := range workers {
			id, _ := strconv.Atoi(string(w.Instance))
			if id < 1 || id > len(read) {
				return bench.Final(fmt.Errorf("/workers lists %q, which was never registered", w.Instance))
			}
			want, published := t.fleet.Sequence(id - 1)
			if got := w.Listeners["0"].Sequence; !published || got != nil && *got == want {
				read[id-1] = true
			}
		}
		if !slices.Contains(read, false) {
			return nil
		}
	}
	return fmt.Errorf("the latest batch of worker %s is unread", pacedfleet.ID(slices.Index(read, false)))
}

// drain has all workers store a marker, and waits until each has scored for it.
func (t *trial) drain() error {
	q, seen := client.Query{Model: pacedfleet.Model, Tokens: t.fleet.Mark(0, t.fleet.Workers)}, map[string]api.Score{}
	t.lastBeat = time.Now()
	return t.await("the nodes to read all events", func() error {
		r, err := t.serving()[0].HTTP.Query(t.ctx, q)
		if err != nil {
			return err
		}
		maps.Copy(seen, r.Instances)
		if len(seen) == t.fleet.Workers {
			return nil
		}
		t.beat()
		return fmt.Errorf("%d of %d workers score for their marker", len(seen), t.fleet.Workers)
	})
}

// beat keeps a waiting fleet from falling silent, which a real one does not do for a slow node.
func (t *trial) beat() {
	const perSecond, shortest = 1500, 200 * time.Millisecond
	if time.Since(t.lastBeat) >= max(shortest, time.Duration(t.fleet.Workers)*time.Second/perSecond) {
		t.lastBeat = time.Now()
		t.fleet.Heartbeat()
	}
}

// load starts the nodes and a fleet of the given blocks, and returns when the nodes have read its full caches.
func (t *trial) load(nodes, blocks int) error { return t.loadFleet(nodes, t.shape(blocks)) }

func (t *trial) loadFleet(nodes int, c pacedfleet.Config) error {
	if err := t.open(nodes, c); err != nil {
		return err
	}
	f, began, source, fill := t.fleet, time.Now(), "events", t.fillFromEvents
	if t.dynamo && !t.FromEvents {
		source, fill = "dumps", t.fillFromDumps
	}
	if err := fill(); err != nil {
		return err
	}
	text := fmt.Sprintf("%.2f M blocks of %d workers, loaded from %s in %.0f s", float64(f.Held())/1e6, f.Workers, source, time.Since(began).Seconds())
	t.note("fleet", "%s", text)
	t.logf("%s", text)
	return nil
}

func (t *trial) fillFromDumps() error {
	for i := range t.fleet.Workers {
		t.fleet.Warm(i)
	}
	if err := t.register(0, t.fleet.Workers); err != nil {
		return err
	}
	return t.await("the nodes to read all dumps", t.allRead)
}

func (t *trial) fillFromEvents() error {
	err := t.subscribe(t.fleet.Workers)
	for err == nil {
		err = t.fillSome(min(maxStep, t.fleet.Workers*t.fleet.Capacity))
	}
	if errors.Is(err, errFull) {
		return nil
	}
	return err
}

var errFull = errors.New("all caches are full")

// fillSome publishes about that many bytes of prompts, one worker after another, and waits until they are read.
// Full workers go on too, so that blocks have the same ages everywhere.
func (t *trial) fillSome(bytes int) error {
	f, full := t.fleet, true
	for i := range f.Workers {
		full = full && f.Full(i)
		f.TrimReplay(i, fillReplay)
	}
	if full {
		return errFull
	}
	before := f.Published().Bytes
	for ; f.Published().Bytes < before+bytes; t.prompts++ {
		f.Prefill(t.prompts % f.Workers)
	}
	return t.drain()
}

// capacity is what fits in one node.
type capacity struct {
	blocks int
	method string
}

// measureFit sets t.fit, unless that is known, with a node and a fleet of its own.
func (t *trial) measureFit() error {
	if t.fit.blocks == 0 {
		if err := t.beside("fit").run(t.ctx, (*trial).fillToLimit); err != nil {
			return fmt.Errorf("measure what fits: %w", err)
		}
	}
	text := fmt.Sprintf("%d blocks (%s): %.1f B of the limit each", t.fit.blocks, cmp.Or(t.fit.method, "given"), float64(t.limit())/float64(t.fit.blocks))
	t.note("fits", "%s", text)
	t.logf("what fits is %s", text)
	return nil
}

func (t *trial) limit() int { return cmp.Or(t.IndexLimit, t.Budget) }

// fillToLimit fills a node until it drops blocks or exceeds its budget.
func (t *trial) fillToLimit() error {
	const roughBlockBytes = 32 // selects only the number of workers and the size of a step
	guess := t.limit() / roughBlockBytes
	c := t.shape(guess)
	c.Capacity *= 8
	if err := t.open(1, c); err != nil {
		return err
	}
	if err := t.subscribe(c.Workers); err != nil {
		return err
	}
	pace := time.NewTicker(75 * time.Millisecond) // a small node would be overfull before it reports a drop
	defer pace.Stop()
	for n := t.serving()[0]; ; <-pace.C {
		if err := t.fillSome(min(maxStep, guess)); err != nil {
			return err
		}
		switch dropped, err := n.dropped(t.ctx); {
		case err != nil:
			return err
		case dropped > 0:
			return t.approachLimit(n)
		case t.Budget > 0 && n.Memory("VmRSS") > float64(t.Budget):
			*t.fit = capacity{t.fleet.Held(), "RSS passed the budget before any drop"}
			return nil
		}
	}
}

// approachLimit finds the most blocks that a full node keeps. A fast fill overshoots that level and a drop
// undershoots it, so this adds a hundredth at a time and gives the node time to drop.
func (t *trial) approachLimit(n *node) error {
	const steps, pause = 12, 500 * time.Millisecond
	held := make([]int, steps)
	step := t.fleet.Published().Bytes / 100
	if err := transport.Sleep(t.ctx, staleBound); err != nil {
		return err
	}
	for i := range held {
		s, err := n.status(t.ctx)
		if err := errors.Join(err, t.fillSome(step), transport.Sleep(t.ctx, pause)); err != nil {
			return err
		}
		held[i] = int(s.Index.Held.Total())
	}
	slices.Sort(held) // the highest samples may precede a late drop
	*t.fit = capacity{held[steps*3/4], "kept by a full node"}
	return nil
}
