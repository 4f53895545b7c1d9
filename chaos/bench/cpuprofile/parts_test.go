package cpuprofile

import (
	"bytes"
	"runtime/pprof"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/meter"
)

func TestPartsOfStacks(t *testing.T) {
	m := modulePath
	for _, c := range []struct {
		stack []string // innermost first
		want  string
	}{
		{[]string{"runtime.memmove", m + "cluster/replication/send.(*slot).write", m + "indexer/translate.(*Translator).End", m + "cluster/stream.(*loop).run"}, partForward},
		{[]string{m + "indexer/translate.(*Translator).Store", m + "cluster/stream.(*loop).run"}, partTranslate},
		{[]string{m + "indexer/event.Decode", m + "cluster/stream.(*loop).run"}, partDecode},
		{[]string{"runtime.cgocall", "github.com/pebbe/zmq4.(*Socket).x", m + "transport/zmq.(*socket).receive", m + "cluster/stream.(*loop).run"}, partReceive},
		{[]string{"syscall.RawSyscall", m + "transport/zmtp.(*peer).send", m + "transport/link.(*Hub).Flush", m + "cluster/stream.(*loop).sendGathered"}, partForward},
		{[]string{m + "indexer/tree.(*Lane).Apply", m + "cluster/replication/receive.(*worker).run"}, partApply},
		{[]string{m + "indexer/tree.(*Reader).Match", m + "cluster/search.(*Search).serve", m + "transport/link.(*Hub).serve"}, PartQuery},
		{[]string{"syscall.write", "net/http.(*conn).serve"}, PartQuery},
		{[]string{"github.com/hashicorp/raft.(*Raft).run"}, partControl},
		{[]string{"runtime.findRunnable", "runtime.mcall"}, partRuntime},
		{[]string{"runtime._ExternalCode"}, ""},
		{[]string{"compress/flate.x", "runtime/pprof.(*profileBuilder).build", "net/http.(*conn).serve"}, ""},
	} {
		if got := partOf(c.stack); got != c.want {
			t.Errorf("%v is for %q, want %q", c.stack, got, c.want)
		}
	}
}

// TestCountParts reads a profile of this process, which is busy in this package.
func TestCountParts(t *testing.T) {
	for limit := time.Now().Add(20 * time.Second); ; {
		var raw bytes.Buffer
		if err := pprof.StartCPUProfile(&raw); err != nil {
			t.Fatal(err)
		}
		for end := meter.ProcessCPU() + 100*time.Millisecond; meter.ProcessCPU() < end && time.Now().Before(limit); {
		}
		pprof.StopCPUProfile()
		got, err := CountParts(raw.Bytes())
		if err != nil {
			t.Fatal(err)
		}
		// Code of this module that belongs to no other part counts as control.
		if got[partControl] > 2 {
			break
		}
		if time.Now().After(limit) {
			t.Fatalf("samples %v, want some of this package", got)
		}
	}
	for cut := range 40 {
		if _, err := CountParts(slices.Repeat([]byte{0x12, 0xff, 0x01, 0x08}, cut+1)[:cut+1]); err == nil {
			t.Errorf("%d bytes of nonsense are a profile", cut+1)
		}
	}
	if _, err := CountParts([]byte("no gzip")); err == nil {
		t.Error("text is a profile")
	}
}
