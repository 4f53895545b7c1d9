package search

import (
	"iter"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/indexer"
)

// oddUnreadable overrides the method for rows, as a wrapper from before the sets does.
type oddUnreadable struct {
	*receive.Owner
	Self string // a usual name in a cluster, which must hide nothing that a node relies on
}

func (oddUnreadable) Unreadable(dst []indexer.Slot, _, _ uint64, _ indexer.GroupID, _ indexer.PartitionID, incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	for slot := range incarnations {
		if slot%2 == 1 {
			dst = append(dst, slot)
		}
	}
	return dst
}

func TestAWrapperOfTheOwnerKeepsItsOverride(t *testing.T) {
	concrete := new(receive.Owner)
	if adaptOwner(concrete) != concrete {
		t.Error("the owner itself is adapted")
	}
	var got indexer.SlotSet
	adaptOwner(oddUnreadable{Owner: concrete}).UnreadableOf(&got, 0, 0, 0, 0, indexer.SlotSet{0b1111, 0b11}, []*receive.Incarnations{{}, {}})
	if want := (indexer.SlotSet{0b1010, 0b10}); !slices.Equal(got, want) {
		t.Errorf("unreadable: %b, want %b", got, want)
	}
}

func TestAWrapperOfASearcherInheritsItsSets(t *testing.T) {
	x := new(Searcher)
	if indexer.InheritsSets(x) || !indexer.InheritsSets(struct{ *Searcher }{x}) {
		t.Error("a searcher and its wrapper are not told apart")
	}
}
