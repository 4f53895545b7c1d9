package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
)

func TestMessagesExpire(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		w.settle()
		e.disconnect()
		e.next, e.buffer = 0, nil
		e.connect()
		e.publish(batch(store("", "p")))
		w.settle()
		rank := func() RankStatus { return w.source("w1").Ranks[0] }
		equal(t, "error after a restart", rank().LastError, "")
		equal(t, "notes after a restart", len(rank().Notes), 1)

		e.sendRaw()
		w.settle()
		equal(t, "an error after a malformed message", rank().LastError != "", true)
		w.wait(diagnose.MessageLifetime + 10*time.Second)
		equal(t, "expired error", rank().LastError+w.source("w1").LastError, "")
		equal(t, "expired notes", len(rank().Notes), 0)
	})
}
