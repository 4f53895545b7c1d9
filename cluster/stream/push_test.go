package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// pushingPod returns a registered pushing engine with a replay endpoint.
func (w *world) pushingPod() *mockEngine {
	p := w.pusher("t")
	p.replay = "tcp://pod:5558"
	w.net.replays[p.replay] = p
	w.registerAs(catalog.Registration{Worker: "w1", Endpoint: pushed, ReplayEndpoint: p.replay, Topic: "t"})
	return p
}

// portCheck simulates a connection that ends without a handshake, which libzmq reports as a disconnection.
func (e *mockEngine) portCheck() {
	s := e.subscription()
	s.do(s.h.OnDisconnect)
}

// A port check does not show that the engine is gone, so probes continue and find a lost removal.
func TestPortCheckStopsNoProbes(t *testing.T) {
	for _, check := range []bool{false, true} {
		run(t, nil, func(w *world) {
			p := w.pushingPod()
			p.connect()
			p.publish(batch(store("", "abc")))
			p.record(batch(remove("abc", "ab", "a"))) // lost, and the engine then stays idle
			if check {
				p.portCheck()
			}
			w.wait(time.Hour)
			w.want("abc", 0)
		})
	}
}

// A port check during a replay does not stall the stream.
func TestPortCheckDuringReplay(t *testing.T) {
	for _, check := range []bool{false, true} {
		run(t, nil, func(w *world) {
			p := w.pushingPod()
			p.connect()
			p.publish(batch(store("", "a")))
			p.size = 1
			due := check
			p.onRequest = func(uint64) {
				if due {
					due = false
					p.portCheck()
				}
			}
			p.record(batch(store("a", "b"))) // lost in transit, and then rolled out of the replay buffer
			p.publish(batch(store("", "xy")))
			w.settle()
			p.publish(batch(store("xy", "z")))
			w.wait(time.Hour)
			p.publish(batch(store("xyz", "u")))
			w.settle()
			w.want("xyzu", 4)
			equal(t, "state", w.source("w1").Ranks[0].State, Active)
		})
	}
}

// The socket's only engine disconnects during a replay, and returns as a new run.
func TestGoneDuringReplay(t *testing.T) {
	run(t, nil, func(w *world) {
		p := w.pushingPod()
		p.connect()
		p.publish(batch(store("", "a")))
		p.hang = true
		p.record(batch(store("a", "b")))
		p.publish(batch(store("ab", "c"))) // a gap
		p.disconnect()
		p.down, p.hang, p.next, p.buffer = false, false, 0, nil // the new run serves replays before it connects
		p.record(batch(store("", "x")))
		w.wait(5 * time.Second)
		p.connect()
		p.publish(batch(store("x", "y")))
		w.wait(time.Hour)
		p.publish(batch(store("xy", "z")))
		w.settle()
		w.want("abc", 0, "xyz", 3)
		equal(t, "state", w.source("w1").Ranks[0].State, Active)
	})
}

// The engine restarts while its replay hangs and live batches are buffered.
func TestPushedRestartDuringReplay(t *testing.T) {
	run(t, nil, func(w *world) {
		p := w.pushingPod()
		p.hang = true
		p.connect()
		p.publish(batch(store("", "a")))
		p.restart(0)
		p.hang = false
		w.wait(5 * time.Second)
		w.want("a", 0)
		p.publish(batch(store("", "xy")))
		w.wait(time.Hour)
		p.publish(batch(store("xy", "z")))
		w.settle()
		w.want("a", 0, "xyz", 3)
		equal(t, "state", w.source("w1").Ranks[0].State, Active)
	})
}
