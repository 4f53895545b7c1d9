package stream

import (
	"encoding/binary"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// nullWriter counts frames and discards them.
type nullWriter struct {
	indexer.Writer
	frames, words uint64
}

func (w *nullWriter) Write(f indexer.Frame) error {
	w.frames++
	w.words += uint64(len(f))
	return nil
}
func (w *nullWriter) Written() uint64                { return w.frames }
func (*nullWriter) Coalesce() func()                 { return func() {} }
func (*nullWriter) AppendMark(dst []uint64) []uint64 { return dst }
func (*nullWriter) Passed([]uint64) bool             { return true }
func (w *nullWriter) Applied() uint64                { return w.frames }
func (w *nullWriter) Close()                         {}

// noLog discards all commands.
type noLog struct{}

func (noLog) NewIncarnation(string, uint32, uint64, uint64, func(error))                  {}
func (noLog) CaughtUp(string, uint32, uint64, uint64, func(error))                        {}
func (noLog) SetCondition(string, uint32, uint64, uint64, catalog.Condition, func(error)) {}
func (noLog) SetDoubts(state.SetDoubts, func(error))                                      {}
func (noLog) AdvanceHandover(state.AdvanceHandover, func(error))                          {}
func (noLog) Discover(uint64, uint32, func(error))                                        {}
func (noLog) Purged(catalog.Retired, func(error))                                         {}

// benchLoop is a loop with a fixed clock. It never runs; the benchmark calls the socket handler directly.
type benchLoop struct {
	scriptLoop
	now time.Time
}

func (l *benchLoop) Now() time.Time { return l.now }

var benchFrames = [][]byte{nil, make([]byte, 8), nil}

// receive passes a message to the stream's source, as its socket would.
func (st *stream) receive(seq uint64, payload []byte) {
	binary.BigEndian.PutUint64(benchFrames[1], seq)
	benchFrames[2] = payload
	subscriber{st.src}.OnMessage(benchFrames)
}

func benchStream(tb testing.TB, w indexer.Writer, blockSize uint32) *stream {
	return benchStreams(tb, w, blockSize, 1)[0]
}

// benchStreams returns the connected streams of n engines on one loop.
func benchStreams(tb testing.TB, w indexer.Writer, blockSize uint32, n int) []*stream {
	return registerBenchStreams(tb, w, n, func(r *catalog.Registration) { r.BlockSize = blockSize })
}

func registerBenchStreams(tb testing.TB, w indexer.Writer, n int, complete func(*catalog.Registration)) (out []*stream) {
	m, err := New(Config{Layout: shard.Layout{Partitions: 256}}, currentProtocol(Deps{
		Network: newScriptNet(), Log: noLog{}, NewWriter: func() sink.Writer { return sink.Local{Writer: w} },
	}))
	if err != nil {
		tb.Fatal(err)
	}
	m.deps.Failover = struct{ Failover }{} // never called; a member's translators also write ledger records
	l := m.loops[0]
	l.tl = &benchLoop{scriptLoop: scriptLoop{net: newScriptNet()}, now: time.Unix(1757500000, 0)}
	l.w = sink.Local{Writer: w}
	l.flush = func() {}
	l.flushPosted = true // nothing runs the posts
	c := catalog.New()
	for i := range n {
		r := catalog.Registration{Worker: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, Endpoint: fmt.Sprintf("tcp://e:%d", i+1)}
		complete(&r)
		if err := c.Register(uint64(i+1), r); err != nil {
			tb.Fatal(err)
		}
	}
	for _, spec := range c.View().Sources() {
		s := newSource(l, &entry{}, spec)
		s.update(spec, nil)
		s.addStream(-1)
		s.connected, s.sock = true, &scriptSub{}
		s.streams[0].onConnect()
		out = append(out, s.streams[0])
	}
	return out
}

// benchBatches returns a cycle of batches for the prompts numbered from first on. The worker's cache holds
// window prompts, so each batch stores one prompt and removes the oldest.
func benchBatches(f encode.Format, first, prompts, blocks int, blockSize uint32, window int) (out [][]byte) {
	prompt := func(i int) []uint64 {
		h := make([]uint64, blocks)
		for b := range h {
			h[b] = uint64(first+i+1)*0x9e3779b97f4a7c15 + uint64(b)*0xbf58476d1ce4e5b9
		}
		return h
	}
	for i := range prompts {
		ev := encode.Event{Kind: event.Stored, Hashes: prompt(i), BlockSize: blockSize, Medium: "GPU", Group: 0, SpecKind: "full_attention"}
		for t := range uint32(blocks) * blockSize {
			ev.Tokens = append(ev.Tokens, (uint32(first+i)*7919+t*31)%150_000)
		}
		gone := encode.Event{Kind: event.Removed, Medium: "GPU", Group: 0, Hashes: prompt((i + prompts - window) % prompts)}
		out = append(out, encode.Append(nil, f, &encode.Batch{Time: 1757500000, Events: []encode.Event{ev, gone}}))
	}
	return out
}

// BenchmarkStream measures one loop from a received message to index frames: framing, the sequence check, digest,
// decoding and translation. The writer discards the frames.
func BenchmarkStream(b *testing.B) {
	for _, c := range []struct {
		format    encode.Format
		blocks    int
		blockSize uint32
	}{
		{encode.VLLMMap, 64, 16}, {encode.VLLMArray, 64, 16}, {encode.SGLangMap, 64, 16},
		{encode.VLLMMap, 4, 16}, {encode.VLLMMap, 1, 16}, {encode.SGLangMap, 64, 1},
	} {
		b.Run(fmt.Sprintf("%v/blocks=%d/size=%d", c.format, c.blocks, c.blockSize), func(b *testing.B) {
			w := &nullWriter{}
			st := benchStream(b, w, c.blockSize)
			// A few payloads stay in the CPU cache, as they would after a socket read. The hash table has a realistic size.
			const prompts, window, resident = 256, 128, 4096
			seq := uint64(0)
			for _, p := range benchBatches(c.format, prompts, resident, c.blocks, c.blockSize, resident) {
				st.receive(seq, p)
				seq++
			}
			batches := benchBatches(c.format, 0, prompts, c.blocks, c.blockSize, window)
			bytes := 0
			for range 2 {
				for _, p := range batches {
					st.receive(seq, p)
					seq++
				}
			}
			for _, p := range batches {
				bytes += len(p)
			}
			b.ReportAllocs()
			b.SetBytes(int64(bytes / prompts))
			next := 0
			start := cpuTime()
			for b.Loop() {
				st.receive(seq, batches[next%prompts])
				seq++
				next++
			}
			cpu := (cpuTime() - start).Seconds()
			b.ReportMetric(float64(b.N)/cpu, "batches/cpu-s")
			b.ReportMetric(float64(2*b.N*c.blocks)/cpu/1e6, "Mblockops/cpu-s")
			if n := st.src.slots[0].N; n.Stored < uint64(b.N*c.blocks) || n.Batches != seq || st.src.n.Gaps != 0 {
				b.Fatalf("the stream did not do its work: %+v", n)
			}
		})
	}
}

// BenchmarkTurns is BenchmarkStream for 128 engines that hold 8,192 blocks each and send round-robin. Every
// batch thus finds its translator's tables evicted from the CPU caches.
func BenchmarkTurns(b *testing.B) {
	const prompts, window, blocks = 256, 128, 64
	streams := benchStreams(b, &nullWriter{}, 16, 128)
	batches := benchBatches(encode.VLLMMap, 0, prompts, blocks, 16, window)
	next := 0
	send := func() {
		st := streams[next%len(streams)]
		seq := next / len(streams)
		st.receive(uint64(seq), batches[seq%prompts])
		next++
	}
	for range 2 * prompts * len(streams) {
		send()
	}
	start := cpuTime()
	for b.Loop() {
		send()
	}
	cpu := (cpuTime() - start).Seconds()
	b.ReportMetric(float64(2*b.N*blocks)/cpu/1e6, "Mblockops/cpu-s")
	for _, st := range streams {
		if n := st.src.slots[0].N; n.Stored < 2*prompts*blocks || st.src.n.Gaps != 0 {
			b.Fatalf("a stream did not do its work: %+v", n)
		}
	}
}

func cpuTime() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// A stream in its steady state does not allocate.
func TestStreamAllocatesNothing(t *testing.T) {
	st := benchStream(t, &nullWriter{}, 16)
	batches := benchBatches(encode.VLLMMap, 0, 256, 8, 16, 128)
	seq := uint64(0)
	step := func() {
		st.receive(seq, batches[seq%256])
		seq++
	}
	for range 4 * 256 {
		step()
	}
	if n := testing.AllocsPerRun(512, step); n > 0.05 {
		t.Errorf("%.2f allocations for a batch", n)
	}
}
