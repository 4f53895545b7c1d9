package tree

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// Index implements indexer.Index with several lanes, each run by its own goroutine. It is safe for concurrent
// use after Start.
type Index struct {
	cfg     Config      // immutable
	pins    *pinSet     // pins of all readers; synchronizes itself
	lanes   []*Lane     // immutable after Start
	threads []*thread   // threads[i] runs lanes[i]; immutable after Start
	budget  ringBudget  // shared by all writers; atomic
	uses    *useSampler // shared by all readers; synchronizes itself

	// mu guards the lifecycle state. Start and Close hold it for their whole duration.
	mu struct {
		sync.Mutex
		started, closed bool
		stopPinning     func() // nil without pinned lanes
	}
}

var _ indexer.Index = (*Index)(nil)

// New validates cfg and returns an index. It starts no goroutines; call Start before use.
func New(cfg Config) (*Index, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("new index: %w", err)
	}
	cfg = cfg.withDefaults()
	uses := &useSampler{samples: make(chan []matchEnd, 1)}
	return &Index{cfg: cfg, uses: uses, pins: newPinSet(), budget: ringBudget{maxWords: cfg.RingWords}}, nil
}

// Open calls New and Start.
func Open(cfg Config) (*Index, error) {
	x, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := x.Start(); err != nil {
		return nil, err
	}
	return x, nil
}

// Start reserves the memory of the lanes and starts their threads. Close stops them.
func (x *Index) Start() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed {
		return fmt.Errorf("start index: %w", indexer.ErrClosed)
	}
	if x.mu.started {
		return errors.New("start index: already started")
	}
	n, cpus, err := x.cfg.place()
	if err != nil {
		return fmt.Errorf("start index: %w", err)
	}
	lc := LaneConfig{
		Reserve: x.cfg.Reserve, LimboLimit: x.cfg.LimboLimit,
		EvictionLog: x.cfg.EvictionLog, OmitEngines: x.cfg.OmitEngines, OnFault: x.cfg.OnFault,
	}
	for i := range n {
		l, err := openLane(lc, i, x.pins)
		if err != nil {
			x.stop()
			return fmt.Errorf("start index: %w", err)
		}
		cpu := -1
		if i < len(cpus) {
			cpu = cpus[i]
		}
		t := newThread(l, cpu, x.cfg.MemoryLimit > 0)
		ready := make(chan error, 1)
		x.lanes, x.threads = append(x.lanes, l), append(x.threads, t)
		go t.run(ready)
		if err := <-ready; err != nil {
			x.stop()
			return fmt.Errorf("start lane %d on CPU %d: %w", i, cpu, err)
		}
	}
	if len(cpus) > 0 {
		x.mu.stopPinning = x.keepPinned(cpus)
	}
	x.mu.started = true
	return nil
}

// stop stops all lane goroutines and releases the lanes' memory.
func (x *Index) stop() error {
	for _, t := range x.threads {
		t.stop.Store(true)
		t.wakeIfParked()
		<-t.done
	}
	var errs []error
	for _, l := range x.lanes {
		errs = append(errs, l.Close())
	}
	return errors.Join(errs...)
}

// Close implements indexer.Index.
func (x *Index) Close() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed {
		return fmt.Errorf("close index: %w", indexer.ErrClosed)
	}
	x.mu.closed = true
	if x.mu.stopPinning != nil {
		x.mu.stopPinning()
	}
	if err := x.stop(); err != nil {
		return fmt.Errorf("close index: %w", err)
	}
	return nil
}

// running returns indexer.ErrClosed before Start and after Close.
func (x *Index) running() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed || !x.mu.started {
		return indexer.ErrClosed
	}
	return nil
}

// do runs f on a lane's goroutine between two frames, and waits for it. If ctx ends first, do returns and f may
// still run later.
func (x *Index) do(ctx context.Context, lane int, f func(*Lane)) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	t := x.threads[lane]
	done := make(chan struct{})
	t.request(func(l *Lane) {
		f(l)
		close(done)
	})
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-t.done:
		return indexer.ErrClosed
	}
}

// NewReader implements indexer.Index. The index must have been started.
func (x *Index) NewReader() indexer.Reader {
	r := newReader(x.lanes, x.pins)
	r.uses = x.uses
	return r
}

// Purge implements indexer.Index.
func (x *Index) Purge(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	wrap := func(err error) error { return fmt.Errorf("purge slot %d of group %d: %w", s, g, err) }
	if err := x.running(); err != nil {
		return wrap(err)
	}
	for i := range x.lanes {
		var epoch uint64
		err := x.do(ctx, i, func(l *Lane) {
			l.Purge(g, s)
			epoch = l.epoch.Add(1)
		})
		if err != nil {
			return wrap(err)
		}
		// Wait for queries that began before the purge, because they may still report the slot.
		for wait := time.Microsecond; x.pins.oldest(uint64(i), epoch) < epoch; wait = min(2*wait, time.Millisecond) {
			select {
			case <-ctx.Done():
				return wrap(ctx.Err())
			case <-time.After(wait):
			}
		}
	}
	return nil
}

// Dump implements indexer.Index. The lane copies the replica in steps, and visit then runs on the caller's
// goroutine.
func (x *Index) Dump(ctx context.Context, g indexer.GroupID, p indexer.PartitionID, s indexer.Slot, visit func(indexer.Extent) error) error {
	wrap := func(err error) error { return fmt.Errorf("dump slot %d of group %d, partition %d: %w", s, g, p, err) }
	c, err := x.Capture(ctx, g, s, []indexer.PartitionID{p})
	if err != nil {
		return err
	}
	defer c.Close()
	extents, err := c.Take(ctx, 0)
	if err != nil {
		return wrap(err)
	}
	for _, st := range extents {
		if err := ctx.Err(); err != nil {
			return wrap(err)
		}
		if err := visit(st); err != nil {
			return err
		}
	}
	return nil
}
