package e2e

import (
	"context"
	"encoding/binary"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/transport"
)

// mustFail runs a check against a node that breaks a promise, and requires the check to fail. A check that
// cannot fail proves nothing.
func mustFail(t *testing.T, broken string, edit func(*node.Config), check func(testing.TB, func(*node.Config))) {
	t.Run("mutant: "+broken, func(t *testing.T) {
		testtier.Long.Require(t)
		a := &failureRecorder{TB: t}
		done := make(chan struct{})
		go func() {
			defer close(done)
			check(a, edit)
		}()
		<-done
		a.mu.Lock()
		defer a.mu.Unlock()
		if len(a.mu.failures) == 0 {
			t.Errorf("the check passes although %s", broken)
			return
		}
		t.Logf("noticed: %.300s", a.mu.failures[0])
	})
}

// failureRecorder is a testing.TB that records failures instead of failing the test.
type failureRecorder struct {
	testing.TB
	mu struct {
		sync.Mutex
		failures []string
	}
}

func (a *failureRecorder) Fail() { a.Error("failed") }

func (a *failureRecorder) FailNow() { a.Fatal("failed") }

func (a *failureRecorder) Failed() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.mu.failures) > 0
}

func (a *failureRecorder) Error(args ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.failures = append(a.mu.failures, fmt.Sprint(args...))
}

func (a *failureRecorder) Errorf(format string, args ...any) { a.Error(fmt.Sprintf(format, args...)) }

func (a *failureRecorder) Fatal(args ...any) {
	a.Error(args...)
	runtime.Goexit()
}

func (a *failureRecorder) Fatalf(format string, args ...any) { a.Fatal(fmt.Sprintf(format, args...)) }

// brokenIndex wraps an index and injects faults into writes, reads or purges. Its functions are shared by the
// nodes of a cluster and are called concurrently.
type brokenIndex struct {
	indexer.Index
	write func(indexer.Writer, indexer.Frame) error
	match func(indexer.Reader, indexer.Query, *reference.Scores)
	purge func(indexer.GroupID, indexer.Slot) bool // false = skip the purge
}

func breakIndex(b brokenIndex) func(*node.Config) {
	return func(c *node.Config) {
		c.WrapIndex = func(x indexer.Index) indexer.Index {
			own := b // each node has its own index, and all share the fault functions
			own.Index = x
			return &own
		}
	}
}

func (b *brokenIndex) NewWriter() indexer.Writer { return brokenWriter{b.Index.NewWriter(), b} }
func (b *brokenIndex) NewReader() indexer.Reader { return brokenReader{b.Index.NewReader(), b} }

func (b *brokenIndex) Purge(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	if b.purge != nil && !b.purge(g, s) {
		return nil
	}
	return b.Index.Purge(ctx, g, s)
}

type brokenWriter struct {
	indexer.Writer
	b *brokenIndex
}

func (w brokenWriter) Write(f indexer.Frame) error {
	if w.b.write == nil {
		return w.Writer.Write(f)
	}
	return w.b.write(w.Writer, f)
}

type brokenReader struct {
	indexer.Reader
	b *brokenIndex
}

func (r brokenReader) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	if r.b.match == nil || q.Anchor != 0 || want != 0 { // the faults are those of plain scores
		r.Reader.MatchSets(q, want, out)
		return
	}
	var result reference.Result
	r.b.match(r.Reader, q, &result.Scores)
	result.Collect(out)
}

// without returns a write function that omits the operations selected by drop.
func without(drop func(f indexer.Frame, op *indexer.Op) bool) func(indexer.Writer, indexer.Frame) error {
	return func(w indexer.Writer, f indexer.Frame) error {
		return w.Write(filter(f, func(op *indexer.Op) bool { return !drop(f, op) }))
	}
}

// filter returns a frame with only the operations selected by keep.
func filter(f indexer.Frame, keep func(*indexer.Op) bool) indexer.Frame {
	var b indexer.FrameBuilder
	b.Reset(f.Header())
	var op indexer.Op
	for off := f.Next(0, &op); off != 0; off = f.Next(off, &op) {
		if keep(&op) {
			appendOp(&b, &op)
		}
	}
	return b.Frame()
}

func appendOp(b *indexer.FrameBuilder, op *indexer.Op) {
	switch op.Kind {
	case indexer.OpStore:
		locals, engines := b.Store(op.Tier, op.Run, op.Start, op.Parent, len(op.Locals))
		copy(locals, op.Locals)
		copy(engines, op.Engines)
	case indexer.OpClaim:
		for i := range op.NumRanges() {
			b.Claim(op.Tier, op.Range(i))
		}
	case indexer.OpDrop:
		for i := range op.NumRanges() {
			b.Drop(op.Tier, op.Range(i))
		}
	case indexer.OpClear:
		b.Clear(op.Tier)
	}
}

// lateDrops delays each removal by the given number of frames of its replica.
func lateDrops(frames int) func(indexer.Writer, indexer.Frame) error {
	type replicaKey struct {
		writer    indexer.Writer
		group     indexer.GroupID
		partition indexer.PartitionID
		slot      indexer.Slot
	}
	type late struct {
		at    int
		frame indexer.Frame
	}
	var mu sync.Mutex
	seen := map[replicaKey]int{}
	waiting := map[replicaKey][]late{}
	return func(w indexer.Writer, f indexer.Frame) error {
		mu.Lock()
		defer mu.Unlock()
		h := f.Header()
		k := replicaKey{w, h.Group, h.Partition, h.Slot}
		seen[k]++
		drops := append(indexer.Frame(nil), filter(f, func(op *indexer.Op) bool { return op.Kind == indexer.OpDrop })...)
		if err := w.Write(filter(f, func(op *indexer.Op) bool { return op.Kind != indexer.OpDrop })); err != nil {
			return err
		}
		if drops.NumOps() > 0 {
			waiting[k] = append(waiting[k], late{seen[k] + frames, drops})
		}
		for len(waiting[k]) > 0 && waiting[k][0].at <= seen[k] {
			if err := w.Write(waiting[k][0].frame); err != nil {
				return err
			}
			waiting[k] = waiting[k][1:]
		}
		return nil
	}
}

// neverFalling returns the highest score that a slot has ever had for a prompt.
func neverFalling() func(indexer.Reader, indexer.Query, *reference.Scores) {
	type key struct {
		slot indexer.Slot
		last uint64
	}
	var mu sync.Mutex
	best := map[key]uint32{}
	return func(r indexer.Reader, q indexer.Query, out *reference.Scores) {
		reference.Match(r, q, out)
		mu.Lock()
		defer mu.Unlock()
		for i, row := range out.Rows {
			k := key{row.Slot, q.Locals[len(q.Locals)-1]}
			best[k] = max(best[k], row.Depth)
			out.Rows[i].Depth = best[k]
		}
	}
}

// inheritClaims makes a slot inherit the blocks of earlier slots. With one engine per group, each incarnation
// inherits the claims of the earlier ones.
func inheritClaims() func(*node.Config) {
	var mu sync.Mutex
	newest := map[indexer.GroupID]indexer.Slot{}
	return breakIndex(brokenIndex{
		write: func(w indexer.Writer, f indexer.Frame) error {
			h := f.Header()
			mu.Lock()
			newest[h.Group] = max(newest[h.Group], h.Slot)
			mu.Unlock()
			return w.Write(filter(f, func(op *indexer.Op) bool { return op.Kind != indexer.OpClear }))
		},
		match: func(r indexer.Reader, q indexer.Query, out *reference.Scores) {
			reference.Match(r, q, out)
			mu.Lock()
			defer mu.Unlock()
			best := reference.Row{Slot: newest[q.Group]}
			for _, row := range out.Rows {
				best.Depth = max(best.Depth, row.Depth)
			}
			if best.Depth > 0 {
				out.Rows = append(out.Rows[:0], best)
			}
		},
		purge: func(indexer.GroupID, indexer.Slot) bool { return false },
	})
}

// seamless installs a network that hides engine restarts: sequences never go back and connections never break.
func seamless(c *node.Config) {
	c.WrapNetwork = func(n transport.Network) transport.Network { return seamlessNetwork{n} }
}

type seamlessNetwork struct{ transport.Network }

func (n seamlessNetwork) NewLoop(name string) (transport.Loop, error) {
	l, err := n.Network.NewLoop(name)
	return seamlessLoop{l}, err
}

type seamlessLoop struct{ transport.Loop }

func (l seamlessLoop) Subscribe(cfg transport.SubscribeConfig, h transport.SubscribeHandler) (transport.Socket, error) {
	return l.Loop.Subscribe(cfg, &seamlessHandler{SubscribeHandler: h})
}

type seamlessHandler struct {
	transport.SubscribeHandler
	next      uint64
	connected bool
}

func (h *seamlessHandler) OnMessage(frames [][]byte) {
	if n := len(frames); n >= 3 {
		frames[n-2] = binary.BigEndian.AppendUint64(nil, h.next)
		h.next++
	}
	h.SubscribeHandler.OnMessage(frames)
}

func (h *seamlessHandler) OnConnect() {
	if !h.connected {
		h.connected = true
		h.SubscribeHandler.OnConnect()
	}
}

func (h *seamlessHandler) OnDisconnect() {}

// lossy installs a network that loses every 15th batch and hides the gap.
func lossy(c *node.Config) {
	c.WrapNetwork = func(n transport.Network) transport.Network { return lossyNetwork{n} }
}

type lossyNetwork struct{ transport.Network }

func (n lossyNetwork) NewLoop(name string) (transport.Loop, error) {
	l, err := n.Network.NewLoop(name)
	return lossyLoop{l}, err
}

type lossyLoop struct{ transport.Loop }

func (l lossyLoop) Subscribe(cfg transport.SubscribeConfig, h transport.SubscribeHandler) (transport.Socket, error) {
	return l.Loop.Subscribe(cfg, &lossyHandler{seamlessHandler{SubscribeHandler: h}, 0})
}

type lossyHandler struct {
	seamlessHandler
	n int
}

func (h *lossyHandler) OnMessage(frames [][]byte) {
	if h.n++; h.n%15 != 0 {
		h.seamlessHandler.OnMessage(frames)
	}
}
