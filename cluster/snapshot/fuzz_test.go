package snapshot

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// FuzzLoad loads a file with valid checksums and arbitrary bytes as a slot's dump. Either Load rejects the file
// and leaves nothing in the index, or each replica matches the dump unless the index rejected one of its frames.
func FuzzLoad(f *testing.F) {
	for _, s := range testSlots(2, 2, 6) {
		f.Add(s.Dump, uint32(s.Replicas))
	}
	f.Fuzz(loadAny)
}

// TestLoadChangedDumps runs FuzzLoad's check on random mutations of valid dumps.
func TestLoadChangedDumps(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for range 400 {
		s := testSlots(rng.Uint64N(9), 1, 6)[0]
		for range 1 + rng.IntN(3) {
			switch i := rng.IntN(len(s.Dump)); rng.IntN(4) {
			case 0:
				s.Dump[i] = byte(rng.Uint64())
			case 1:
				s.Dump = s.Dump[:i&^(word-1)]
			case 2:
				s.Dump = append(s.Dump, s.Dump[i&^(word-1):]...)
			default:
				s.Dump[i] ^= 1 << rng.IntN(8)
			}
			if len(s.Dump) == 0 {
				break
			}
		}
		loadAny(t, s.Dump, uint32(s.Replicas))
	}
}

func loadAny(t *testing.T, dump []byte, replicas uint32) {
	if len(dump)%word != 0 {
		return
	}
	refused := map[indexer.PartitionID]bool{}
	x := reference.New(reference.Config{OnFault: func(h indexer.Header, _ error) { refused[h.Partition] = true }})
	s := Slot{SlotIncarnation: wire.SlotIncarnation{Group: 1, Slot: 2, Incarnation: 3}, Replicas: int(replicas), Dump: dump}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, FileName), file(t, header, []Slot{s}), 0o600); err != nil {
		t.Fatal(err)
	}
	l, err := Load(context.Background(), OSDir(dir), header, x, quiet, unlimited)
	if err != nil {
		t.Fatal(err)
	}
	for p := range indexer.PartitionID(header.Partitions) {
		got := dumpOf(t, x, s.SlotIncarnation, p)
		switch {
		case len(l.Slots) == 0 && got != "":
			t.Fatalf("refused, and partition %d has %s", p, got)
		case len(l.Slots) > 0 && !refused[p] && got != wanted(t, s, p):
			t.Fatalf("partition %d has\n%s, want\n%s", p, got, wanted(t, s, p))
		}
	}
	l.Close()
	if err := x.Close(); err != nil {
		t.Fatal(err)
	}
}
