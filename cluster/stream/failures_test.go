package stream

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// onSource runs fn on the loop of w1's source.
func (w *world) onSource(fn func(*source)) {
	l, id := w.m.loops[w.source("w1").Loop], w.source("w1").ID
	l.tl.Post(func() { fn(l.sources[id]) })
	w.settle()
}

func TestStatusFollowsWhyNothingConnects(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		w.settle()
		e.disconnect()
		for _, step := range []struct {
			failure    error
			text, kind string
		}{
			{syscall.ECONNREFUSED, publisherGone + ": connection refused", ""},
			{syscall.EHOSTUNREACH, publisherGone + ": connection refused", ""}, // alternating errors would make routers reload
			{transport.ErrUnknownHost, publisherGone + ": unknown host", "unknown_host"},
			{syscall.EMFILE, "this node cannot open a socket to tcp://e1:5557: too many open files", "open_files"},
			{fmt.Errorf("%w: HTTP", transport.ErrWrongPeer), publisherGone + ": wrong kind of socket: HTTP", "wrong_socket"},
		} {
			w.onSource(func(s *source) { subscriber{s}.OnConnectFailure(step.failure) })
			w.wantRankError(step.text)
			equal(t, "kind", w.rank("w1", 0).ErrorKind, step.kind)
		}
		e.connect()
		w.settle()
		equal(t, "kind once connected", w.rank("w1", 0).ErrorKind, "")
		e.disconnect()
		w.wait(10 * time.Second)
		w.wantRankError(publisherGone)
	})
}

func TestStatusNamesAPublisherThatCannotBeAccepted(t *testing.T) {
	run(t, nil, func(w *world) {
		w.expect("w1", "kv", 0)
		w.settle()
		w.onSource(func(s *source) { s.bound.OnConnectFailure(syscall.EMFILE) })
		w.wantRankError("this node cannot accept a publisher at " + pushed + ": too many open files")
		w.pusher("kv").connect()
		w.settle()
		w.wantRankError("")
	})
}

func TestStatusNamesAFailedWriteToTheIndex(t *testing.T) {
	run(t, nil, func(w *world) {
		w.register("w1", w.engine("e1", true))
		w.settle()
		w.onSource(func(s *source) {
			s.loop.out.Err = errors.New("the lane has stopped")
			s.markDirty()
		})
		if r := w.rank("w1", 0); r.State != Failed || r.ErrorKind != "index_failed" || !strings.Contains(w.warnings(), "the lane has stopped") {
			t.Errorf("%v, %q, %q", r.State, r.ErrorKind, r.Warnings)
		}
	})
}
