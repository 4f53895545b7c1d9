package ingest

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

func TestDumpBeginsAfterTheInheritedReplicas(t *testing.T) {
	at := indexer.Sequence
	for last, want := range map[uint64]uint64{at(8, 3): at(9, 0), at(9, 0): at(9, 1), at(9, 2): at(9, 3)} {
		tr := translate.New(translate.Config{Partition: func(uint64) indexer.PartitionID { return 0 }})
		if _, _, err := tr.Inherit([]translate.Inherited{{Cursor: last}}); err != nil {
			t.Fatal(err)
		}
		s := SlotWriter{HasSeq: true, Seq: 7}
		s.SetTranslator(tr)
		s.BeginLoad(9)
		tr.Store(translate.Store{Engines: []uint64{1}, Content: blockhash.Content{Locals: []uint64{1}}})
		var got uint64
		err := tr.End(func(f indexer.Frame) error {
			got = f.Header().Sequence
			return nil
		})
		if err != nil || got != want {
			t.Errorf("replicas at %d: the dump is at %d, want %d; %v", last, got, want, err)
		}
		tr.Close()
	}
}
