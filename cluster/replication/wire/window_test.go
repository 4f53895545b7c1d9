package wire_test

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// prompts holds block sequences that workers store repeatedly, mixed with new blocks.
type prompts struct {
	r               *rand.Rand
	locals, engines [][]uint64
}

func newPrompts(r *rand.Rand, n, longest int) *prompts {
	p := &prompts{r: r}
	for range n {
		size := 1 + r.IntN(longest)
		l, e := make([]uint64, size), make([]uint64, size)
		for i := range l {
			l[i], e[i] = r.Uint64(), r.Uint64()
		}
		p.locals, p.engines = append(p.locals, l), append(p.engines, e)
	}
	return p
}

// frame returns one to three stores, each with part of a prompt between new blocks.
func (p *prompts) frame(sequence uint64) indexer.Frame {
	r := p.r
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: 1, Partition: indexer.PartitionID(r.IntN(64)), Slot: indexer.Slot(r.IntN(1500)), Incarnation: 7, AssignmentEpoch: 3, Sequence: sequence})
	for range 1 + r.IntN(3) {
		k := r.IntN(len(p.locals))
		from := r.IntN(len(p.locals[k]))
		to := from + 1 + r.IntN(len(p.locals[k])-from)
		before, behind := r.IntN(3), r.IntN(30)
		l, e := b.Store(indexer.Device, indexer.Run(r.IntN(5000)), 0, indexer.Parent{}, before+to-from+behind)
		for i := range l {
			l[i], e[i] = r.Uint64(), r.Uint64()
		}
		copy(l[before:], p.locals[k][from:to])
		copy(e[before:], p.engines[k][from:to])
		if r.IntN(8) == 0 { // change one local and one engine hash, which breaks the match
			l[r.IntN(len(l))]++
			e[r.IntN(len(e))]++
		}
	}
	if r.IntN(3) == 0 {
		b.Drop(indexer.Device, indexer.MakeRange(indexer.Run(r.IntN(5000)), r.IntN(300), 1+r.IntN(20)))
	}
	return slices.Clone(b.Frame())
}

// TestSessions checks that frames survive packing for all window sizes, when some frames are never sent and
// other messages are interleaved.
func TestSessions(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	sent, bytes, blocks, named, peeked := 0, 0, 0, 0, 0
	for range 60 {
		// The smallest window, of 1,024 blocks, wraps often, even within one store.
		p, d := wire.NewPacker(1<<(10+r.IntN(12))), &wire.Decoder{}
		content := newPrompts(r, 1+r.IntN(20), []int{5, 200, 3000}[r.IntN(3)])
		for n := range 150 {
			f := content.frame(uint64(n))
			b := p.AppendFrame(nil, f)
			if r.IntN(10) == 0 {
				continue // the link refused the frame, so the receiver never sees it
			}
			known := p.Named()
			p.Sent()
			if r.IntN(10) == 0 {
				if _, err := d.Decode(wire.AppendResync(nil, false, false, f)); err != nil {
					t.Fatal(err)
				}
			}
			if h, ok := d.Peek(b); ok {
				peeked++
				if want := f.Header(); h.Group != want.Group || h.Partition != want.Partition || h.Slot != want.Slot {
					t.Fatalf("frame %d has the header %+v, and Peek says %+v", n, want, h)
				}
			}
			m, err := d.Decode(b)
			if err != nil || !slices.Equal(m.Frame, f) {
				t.Fatalf("frame %d came back as another, %v", n, err)
			}
			sent++
			bytes += len(b)
			named += known
			blocks += storedIn(f)
		}
	}
	if named < blocks/3 || bytes > 16*(blocks-named)+60*sent {
		t.Errorf("%d of %d blocks were named in %d frames of %d bytes", named, blocks, sent, bytes)
	}
	if peeked == 0 {
		t.Error("Peek knew no frame")
	}
}

func storedIn(f indexer.Frame) (n int) {
	var op indexer.Op
	for off := f.Next(0, &op); off != 0; off = f.Next(off, &op) {
		n += len(op.Locals)
	}
	return n
}

// TestDivergedWindowIsDetected checks that a receiver never decodes wrong blocks after a missing, duplicated or
// reordered frame. This is a second defense: the link guarantees order, and the owner checks payload numbers.
func TestDivergedWindowIsDetected(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 8))
	refused := 0
	for range 300 {
		p := wire.NewPacker(1 << 14)
		content := newPrompts(r, 3, 400)
		var frames []indexer.Frame
		var payloads [][]byte
		for n := range 20 {
			frames = append(frames, content.frame(uint64(n)))
			payloads = append(payloads, p.AppendFrame(nil, frames[n]))
			p.Sent()
		}
		order := make([]int, len(frames))
		for i := range order {
			order[i] = i
		}
		switch i := r.IntN(len(order) - 1); r.IntN(3) {
		case 0:
			order = slices.Delete(order, i, i+1)
		case 1:
			order = slices.Insert(order, i, i)
		case 2:
			order[i], order[i+1] = order[i+1], order[i]
		}
		var d wire.Decoder
		for _, i := range order {
			m, err := d.Decode(payloads[i])
			if err != nil {
				if !errors.Is(err, wire.ErrMessage) {
					t.Fatal(err)
				}
				refused++
				if _, err := d.Decode(wire.NewPacker(1<<14).AppendFrame(nil, frames[0])); err == nil {
					t.Fatal("a packed frame behind a damaged one is taken")
				}
				break
			}
			if !slices.Equal(m.Frame[6:], frames[i][6:]) {
				t.Fatalf("frame %d of order %v has other operations than were sent", i, order)
			}
		}
	}
	if refused < 200 {
		t.Errorf("only %d of 300 receivers noticed: the test shows little", refused)
	}
}

// FuzzSession checks that any sequence of payloads yields only errors and frames that survive repacking.
func FuzzSession(f *testing.F) {
	r := rand.New(rand.NewPCG(9, 10))
	for range 5 {
		p, content := wire.NewPacker(0), newPrompts(r, 2, 20)
		var all []byte
		for n := range 4 {
			b := p.AppendFrame(nil, content.frame(uint64(n)))
			p.Sent()
			all = append(binary.LittleEndian.AppendUint16(all, uint16(len(b))), b...)
		}
		f.Add(all)
	}
	f.Fuzz(func(t *testing.T, all []byte) {
		var d, again wire.Decoder
		p := wire.NewPacker(0)
		for len(all) > 2 {
			n := min(int(binary.LittleEndian.Uint16(all)), len(all)-2)
			d.Peek(all[2 : 2+n])
			m, err := d.Decode(all[2 : 2+n])
			all = all[2+n:]
			if err != nil {
				if !errors.Is(err, wire.ErrMessage) {
					t.Errorf("error %v", err)
				}
				continue
			}
			if m.Kind != wire.KindFrame {
				continue
			}
			b := p.AppendFrame(nil, m.Frame)
			p.Sent()
			if got, err := again.Decode(b); err != nil || !slices.Equal(got.Frame, m.Frame) {
				t.Errorf("%x came back as %x, %v", []uint64(m.Frame), []uint64(got.Frame), err)
			}
		}
	})
}

// BenchmarkSession encodes and decodes frames of 400 blocks: unpacked as a baseline ("whole"), packed with
// only new blocks ("new"), and packed with only repeated blocks ("again").
func BenchmarkSession(b *testing.B) {
	const each, frames = 400, 2000
	r := rand.New(rand.NewPCG(11, 12))
	list := make([]indexer.Frame, frames)
	for i := range list {
		var fb indexer.FrameBuilder
		fb.Reset(indexer.Header{Group: 1, Partition: 5, Slot: 3, Incarnation: 7, AssignmentEpoch: 3, Sequence: uint64(i)})
		l, e := fb.Store(indexer.Device, indexer.Run(i), 0, indexer.Parent{}, each)
		for i := range l {
			l[i], e[i] = r.Uint64(), r.Uint64()
		}
		list[i] = slices.Clone(fb.Frame())
	}
	for _, c := range []struct {
		name   string
		packed bool
		of     int // number of distinct frames
	}{{"whole", false, frames}, {"new", true, frames}, {"again", true, frames / 10}} {
		b.Run(c.name, func(b *testing.B) {
			p, buf, bytes, n := wire.NewPacker(4<<20), []byte(nil), 0, 0
			var d wire.Decoder
			used := cpuTime()
			for b.Loop() {
				f := list[n%c.of]
				f[5] = uint64(n)
				if c.packed {
					buf = p.AppendFrame(buf[:0], f)
					p.Sent()
				} else {
					buf = wire.AppendFrame(buf[:0], f)
				}
				if _, err := d.Decode(buf); err != nil {
					b.Fatal(err)
				}
				bytes += len(buf)
				n++
			}
			b.ReportMetric(float64(cpuTime()-used)/float64(n*each), "cpu-ns/block")
			b.ReportMetric(float64(bytes)/float64(n*each), "B/block")
		})
	}
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		panic(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
