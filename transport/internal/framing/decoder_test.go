package framing

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/transport"
)

// decode feeds in to a decoder in pieces, some through Space, and describes the results.
func decode(in []byte, limit int64, piece func() int) (out []string) {
	d := Decoder{MaxFrame: limit}
	for len(in) > 0 {
		b := bytes.Clone(in[:min(piece(), len(in))])
		space := d.Space()
		direct := len(space) > 0 && len(in)%2 == 0
		if direct {
			b = space[:copy(space, b)]
		}
		in = in[len(b):]
		for rest := b; len(rest) > 0; {
			frames, kind, n, err := d.Next(nil, rest)
			if err != nil {
				return append(out, err.Error())
			}
			if rest = rest[n:]; kind != Incomplete {
				out = append(out, fmt.Sprintf("%d %q", kind, frames))
			}
		}
		if d.Release(); !direct {
			clear(b)
		}
	}
	return out
}

func TestDecoderReturnsWhatWasEncoded(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var wire []byte
		var want []string
		for range 1 + r.IntN(8) {
			frames := make([][]byte, 1+r.IntN(transport.MaxFrames+4))
			for i := range frames {
				if r.IntN(10) == 0 {
					wire = AppendFrame(wire, Command, []byte("\x04PONG"))
					want = append(want, fmt.Sprintf("%d %q", IsCommand, []string{"\x04PONG"}))
				}
				frames[i] = bytes.Repeat([]byte{byte('a' + i)}, r.IntN(3)*r.IntN(200))
				flags := byte(More)
				if i == len(frames)-1 {
					flags = 0
				}
				wire = AppendFrame(wire, flags, frames[i])
			}
			want = append(want, fmt.Sprintf("%d %q", IsMessage, frames[:min(len(frames), transport.MaxFrames)]))
		}
		most := 1 << r.IntN(16)
		if got := decode(wire, 400, func() int { return 1 + r.IntN(most) }); !slices.Equal(got, want) {
			t.Fatalf("in pieces of up to %d bytes:\n got %v\nwant %v", most, got, want)
		}
	}
}

func TestMemoryFollowsTheBytesReceived(t *testing.T) {
	const size = 10 << 20
	d := Decoder{MaxFrame: size, part: new(partial)}
	in, received := AppendHead(nil, 0, size), 0
	for reads := 0; received < size; reads++ {
		if _, _, _, err := d.Next(nil, in); err != nil || reads > 8 {
			t.Fatalf("read %d, after %d bytes: %v", reads, received, err)
		}
		if in = d.Space(); cap(d.part.data) > min(growth*(received+1), size*5/4) {
			t.Fatalf("a buffer of %d bytes after %d", cap(d.part.data), received)
		}
		received += len(in)
	}
	if frames, kind, _, err := d.Next(nil, in); kind != IsMessage || len(frames[0]) != size || &frames[0][size-1] != &in[len(in)-1] {
		t.Errorf("kind %d, %v: want the message where it was read to", kind, err)
	}
}

func TestDecoderRefuses(t *testing.T) {
	for want, in := range map[string][]byte{
		"invalid frame flags 0x8":                                      {8},
		"invalid frame flags 0x5":                                      {5, 0},
		"a frame of 11 bytes exceeds the limit of 10":                  AppendFrame(nil, 0, make([]byte, 11)),
		"a message has not ended after 1048588 bytes; the limit is 10": bytes.Repeat([]byte{More, 0}, 1<<20),
	} {
		if got := decode(in, 10, func() int { return 1 << 16 }); !slices.Equal(got, []string{want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// FuzzDecoder checks that the result does not depend on how the input is split.
func FuzzDecoder(f *testing.F) {
	f.Add([]byte{1, 1, 'a', 4, 1, 'c', 0, 0}, uint8(1))
	f.Add(AppendHandshake(nil, "SUB", "")[GreetingSize:], uint8(3))
	f.Add([]byte{2, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, uint8(0))
	f.Fuzz(func(t *testing.T, in []byte, piece uint8) {
		_, _ = ParseReady(in)
		_ = CheckGreeting(in)
		whole, split := decode(in, 100, func() int { return len(in) }), decode(in, 100, func() int { return 1 + int(piece) })
		if !slices.Equal(whole, split) {
			t.Errorf("at once %q, in pieces %q", whole, split)
		}
	})
}
