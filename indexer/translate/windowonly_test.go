package translate

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// An heir that may lack a block takes every root store for a full report, and credits only its last window.
func TestWindowOnlySlotIsInheritableWhileEveryBlockIsPlaced(t *testing.T) {
	tr := New(splitConfig)
	defer tr.Close()
	var seq uint64
	batch := func(what string, want bool, events func()) {
		t.Helper()
		seq++
		tr.Begin(seq)
		events()
		if err := tr.End(func(indexer.Frame) error { return nil }); err != nil || tr.Inheritable() != want {
			t.Errorf("after %s: inheritable is %t; %v", what, tr.Inheritable(), err)
		}
	}
	root := Store{Engines: []uint64{1, 2, 3}}
	root.Content.Locals = root.Engines
	batch("a store with positions", true, func() {
		tr.SetHybrid(true)
		tr.AddGroup(Group{Window: 2})
		tr.StoreGroup(0, indexer.Device, root.Engines, CountAlways)
		tr.Store(root)
	})
	batch("a store without one", false, func() { tr.StoreGroup(0, indexer.Device, []uint64{9}, CountAlways) })
	batch("its removal", true, func() { tr.RemoveGroup(0, indexer.Device, []uint64{9}) })
	batch("a possible report", false, func() { tr.MayBeReport(root.Engines, false) })
}
