package write

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// heir is a translator that has inherited replicas up to last.
type heir struct {
	*translate.Translator
	last, begun uint64
}

func (h *heir) Inheriting() bool          { return true }
func (h *heir) InheritedPosition() uint64 { return h.last }
func (h *heir) Begin(position uint64)     { h.begun = position }

func TestDumpBeginsAfterTheInheritedReplicas(t *testing.T) {
	at := indexer.Sequence
	for last, want := range map[uint64]uint64{at(8, 3): at(9, 0), at(9, 0): at(9, 1), at(9, 2): at(9, 3)} {
		s, h := Slot{HasSeq: true, Seq: 7}, &heir{last: last}
		s.SetTranslator(h)
		if s.BeginLoad(9); h.begun != want {
			t.Errorf("replicas at %d: the dump is at %d, want %d", last, h.begun, want)
		}
	}
}
