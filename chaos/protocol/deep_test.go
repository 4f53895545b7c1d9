//go:build ondemand

package protocol

import "testing"

// The larger bounds take minutes and several GB: make protocol.

func TestDeepCopy(t *testing.T) {
	testCopy(t, []copyCase{
		{"three batches", Copy{Batches: 3}, nil},
		{"others, the target restarts, the ingest dies", Copy{Batches: 2, Others: true, Restart: true, Crash: true}, nil},
		{"three batches, held back", Copy{Batches: 3, Hold: true, Room: 3}, nil},
		{"three batches, held back, room for one", Copy{Batches: 3, Hold: true, Room: 1}, nil},
		{"held back, others, the target restarts, the ingest dies", Copy{Batches: 2, Others: true, Hold: true, Room: 1, Restart: true, Crash: true}, nil},
	})
}

func TestDeepAbort(t *testing.T) {
	testAbort(t, []abortCase{
		{"two batches", Abort{Batches: 2}, nil},
		{"two batches, held back", Abort{Batches: 2, Hold: true}, nil},
		{"acks without the move", Abort{Batches: 2, Rules: AbortRules{AcksUnmarked: true}}, nil},
		{"closed copies take frames", Abort{Batches: 2, Rules: AbortRules{ClosedTakes: true}}, nil},
	})
}
