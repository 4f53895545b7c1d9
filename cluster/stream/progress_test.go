package stream

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/sink"
)

// observedWriter calls before ahead of each Write.
type observedWriter struct {
	sink.Writer
	before func()
}

func (w observedWriter) Write(f indexer.Frame) error {
	w.before()
	return w.Writer.Write(f)
}

// A loop that is slow within one batch must not appear hung.
func TestEachFrameIsAStep(t *testing.T) {
	var observe func()
	opt := func(_ *Config, d *Deps) {
		inner := d.NewWriter
		d.NewWriter = func() sink.Writer { return observedWriter{inner(), func() { observe() }} }
	}
	run(t, []option{opt}, func(w *world) {
		var steps [][]uint64
		observe = func() { steps = append(steps, w.m.AppendLoopSteps(nil)) }
		e := w.engine("e1", true)
		w.register("w1", e)
		var stores []encode.Event
		for _, block := range "abcdefgh" {
			stores = append(stores, store("", string(block)))
		}
		e.publish(batch(stores...))
		w.settle()
		if n := len(steps); n < 2 || len(slices.CompactFunc(steps, slices.Equal)) != n {
			w.t.Errorf("steps before each of %d frames: %v", n, steps)
		}
	})
}
