package wire_test

import (
	"context"
	"runtime"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// Thousands of prompts share one long system prompt. Dumping, encoding, decoding and rebuilding them must
// allocate in proportion to the distinct blocks, not to the total length of the paths.
func TestDumpOfSharedPrefixIsLinear(t *testing.T) {
	const prefix, prompts = 10_000, 7_000
	x, err := tree.Open(tree.Config{Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w := x.NewWriter()
	defer w.Close()
	var b indexer.FrameBuilder
	b.Reset(header0(0, 1))
	l, e := b.Store(indexer.Device, 0, 0, indexer.Parent{}, prefix)
	for i := range l {
		l[i], e[i] = uint64(i+1), uint64(i+1)
	}
	for r := range indexer.Run(prompts) { // branch at several depths; every second prompt continues in another run
		parent := indexer.Parent{Kind: indexer.ParentName, Run: 0, Pos: prefix - 1 - uint32(r%5)}
		l, e := b.Store(indexer.Device, 2*r+1, 0, parent, 1)
		l[0], e[0] = 1<<32+uint64(r), 1<<32+uint64(r)
		if r%2 == 0 {
			l, e := b.Store(indexer.Device, 2*r+2, 0, indexer.Parent{Kind: indexer.ParentName, Run: 2*r + 1}, 1)
			l[0], e[0] = 2<<32+uint64(r), 2<<32+uint64(r)
		}
	}
	if err := w.Write(b.Frame()); err != nil {
		t.Fatal(err)
	}
	if err := w.Flush(context.Background()); err != nil {
		t.Fatal(err)
	}
	held := x.Stats().Held[indexer.Device]
	alloc := func() uint64 {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.TotalAlloc
	}
	before := alloc()
	enc := wire.NewEncoder(nil, 0)
	if err := x.Dump(context.Background(), 1, 2, 0, func(s indexer.Extent) error { enc.Add(&s); return nil }); err != nil {
		t.Fatal(err)
	}
	replicas, err := wire.DecodeReplicas(enc.Open(1, 8))
	if err != nil {
		t.Fatal(err)
	}
	stored := 0
	err = wire.Rebuild(&b, header0(0, 1), replicas[0].Extents, 1<<20, func(_, _ bool, f indexer.Frame) error {
		var op indexer.Op
		for off := f.Next(0, &op); off != 0; off = f.Next(off, &op) {
			stored += len(op.Locals)
		}
		return nil
	})
	if err != nil || stored != int(held) {
		t.Errorf("%d of %d blocks restored: %v", stored, held, err)
	}
	if per := (alloc() - before) / held; per > 2000 {
		t.Errorf("%d bytes allocated for each of %d blocks", per, held)
	}
}
