package tree

import (
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestPrefixReaderAgreesWithReadPrefix(t *testing.T) {
	x, err := Open(Config{Lanes: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	rng, w, r := rand.New(rand.NewPCG(6, 17)), x.NewWriter(), x.NewReader()
	defer w.Close()
	defer r.Close()
	path := func() []uint64 {
		locals := make([]uint64, 1+rng.IntN(6))
		for i := range locals {
			locals[i] = uint64(10*i + rng.IntN(5)/4)
		}
		return locals
	}
	var reader indexer.PrefixReader
	shortcuts := 0
	const groups = 200
	for g := range indexer.GroupID(groups) {
		rows := []indexer.Row{{Slot: 900}}
		for slot := range indexer.Slot(5) {
			var b indexer.FrameBuilder
			b.Reset(indexer.Header{Group: g + 1, Slot: slot})
			held := path()
			locals, engines := b.Store(indexer.Device, 0, 0, indexer.Parent{}, len(held))
			copy(locals, held)
			copy(engines, held)
			block := indexer.MakeRange(0, rng.IntN(len(held)), 1)
			if rng.IntN(5) == 0 {
				b.Claim(indexer.Host, block)
			}
			if rng.IntN(3) == 0 {
				b.Drop(indexer.Device, block)
			}
			if err := w.Write(b.Frame()); err != nil {
				t.Fatal(err)
			}
			rows = append(rows, indexer.Row{Slot: slot})
		}
		if err := w.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		q := indexer.Query{Group: g + 1, Locals: path()}
		if r.(indexer.DeviceMatcher).MatchDeviceOnly(q, &indexer.Scores{}) {
			shortcuts++
		}
		for i, got := range reader.Append(nil, r, q, rows) {
			if want, _ := indexer.ReadPrefix(r, q, rows[i].Slot, 0, nil); got != want {
				t.Errorf("group %d, slot %d: %+v, want %+v", g+1, rows[i].Slot, got, want)
			}
		}
	}
	if shortcuts < groups/5 || shortcuts > groups*4/5 {
		t.Errorf("%d of %d queries took the shortcut; the test needs both kinds", shortcuts, groups)
	}
}
