package snapshot

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"sort"
	"testing"
)

func TestLoadOmitsWhatDoesNotFit(t *testing.T) {
	dir, slots := OSDir(t.TempDir()), testSlots(1, 3, 20)
	slots[1].Dump = testSlots(2, 1, 2000)[0].Dump
	if _, err := Save(t.Context(), dir, header, each(slots)); err != nil {
		t.Fatal(err)
	}
	x := openTree(t)
	l, err := Load(t.Context(), dir, header, x, quiet, func() int64 { return int64(len(slots[1].Dump)) })
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if held := x.Stats().Held[0]; l.Result.Skipped != 1 || len(l.Slots) != 2 || held != 2*3*20 || l.Slots[1].Blocks != 3*20 {
		t.Errorf("%+v, %d blocks held", l.Result, held)
	}
}

// Writing and skipping compute a checksum in parts, and reading does so at once.
func TestChecksumsAgreeAtEverySize(t *testing.T) {
	content := make([]byte, 1<<17)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	slots := []Slot{{Dump: content}, {Dump: content[recordHead:]}}
	for n := 0; n < 4500; n += word {
		slots = append(slots, Slot{Dump: content[:n]})
	}
	raw := file(t, header, slots)
	for _, want := range []error{nil, ErrDamaged} {
		for _, admit := range []bool{true, false} {
			err := scan(bytes.NewReader(raw), func(Header) error { return nil }, func(int) bool { return admit }, func(Slot) error { return nil })
			if !errors.Is(err, want) {
				t.Errorf("dumps are read: %t: %v, want %v", admit, err, want)
			}
		}
		raw[1000]++
	}
}

// Only the first measurement finds free memory, so the loaded slots show how far Load relies on it.
func TestLoadMeasuresMemoryOncePerMegabyte(t *testing.T) {
	dir, slots := OSDir(t.TempDir()), testSlots(1, 200, 100)
	if _, err := Save(t.Context(), dir, header, each(slots)); err != nil {
		t.Fatal(err)
	}
	need := func(n int) (bytes int) {
		for _, s := range slots[:n] {
			bytes += loadFactor * len(s.Dump)
		}
		return bytes
	}
	withinMegabyte := sort.Search(len(slots), func(n int) bool { return need(n+1)-need(1) > 1<<20 })
	for _, c := range []struct{ free, loaded int }{{1 << 40, withinMegabyte}, {need(10), 10}, {need(10) - 1, 9}, {-1, 0}} {
		free := c.free
		l, err := Load(t.Context(), dir, header, openTree(t), quiet, func() int64 {
			defer func() { free = 0 }()
			return int64(free)
		})
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
		if len(l.Slots) != c.loaded || l.Result.Skipped != len(slots)-c.loaded {
			t.Errorf("%+v: %+v", c, l.Result)
		}
	}
}
