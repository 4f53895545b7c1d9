package event

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// mixedTokens encodes tokens whose widths change in phases. In some phases the value bytes equal type bytes,
// so a chain that starts at a wrong offset never realigns.
func mixedTokens(r *rand.Rand, n int) (b []byte) {
	var phase int
	for k := range n {
		if k == 0 || r.IntN(700) == 0 {
			phase = r.IntN(6)
		}
		switch v := r.Uint32N(128_000) >> (r.IntN(2) * r.IntN(12)); {
		case phase == 0:
			b = append(b, tagU16, tagU16, tagU16)
		case phase == 1 && r.IntN(4) == 0:
			b = append(b, tagU32, tagU32, tagU32, tagU32, tagU32)
		case phase == 2 && r.IntN(200) == 0:
			b = binary.BigEndian.AppendUint64(append(b, 0xcf), uint64(v)<<(r.IntN(2)*40))
		case v < 128 || phase == 3 && r.IntN(8) > 0:
			b = append(b, byte(v&127))
		case phase == 4 && r.IntN(2) == 0:
			b = binary.BigEndian.AppendUint32(append(b, tagU32), r.Uint32())
		case v < 256:
			b = append(b, tagU8, byte(v))
		case v < 65_536:
			b = binary.BigEndian.AppendUint16(append(b, tagU16), uint16(v))
		default:
			b = binary.BigEndian.AppendUint32(append(b, tagU32), v)
		}
	}
	return b
}

func FuzzLongTokenLists(f *testing.F) {
	for seed := range uint64(200) {
		f.Add(seed, uint16(700+seed*31), uint16(seed*97), []byte("\xc1\xcd\x05")[:seed%4])
	}
	memory := guarded(f, 1<<20)
	f.Fuzz(func(t *testing.T, seed uint64, n, at uint16, damage []byte) {
		r := rand.New(rand.NewPCG(seed, 1))
		b := mixedTokens(r, int(n)+r.IntN(2)*2000)
		copy(b[min(int(at), len(b)):], damage)
		b = append(memory[len(memory)-len(b):][:0], b...)
		want := make([]uint32, n)
		end, valid := 0, true
		for k := 0; k < len(want) && valid; k++ {
			want[k], end, valid = readToken(b, end)
		}
		for name, decode := range tokenDecoders {
			got := make([]uint32, int(n)+kernelTokens)
			if next, ok := decode(got[:n], b, 0); ok != valid || ok && (next != end || !slices.Equal(got[:n], want)) {
				t.Fatalf("%s: decoded to byte %d (valid %v); one by one, to byte %d (valid %v)", name, next, ok, end, valid)
			}
			if slices.Max(got[n:]) != 0 {
				t.Fatalf("%s wrote beyond its %d tokens", name, n)
			}
		}
	})
}

var tokenDecoders = map[string]func([]uint32, []byte, int) (int, bool){"chosen": decodeTokens, "portable": portableTokens}

// guarded returns size bytes, a multiple of the page size, before a page that cannot be read.
func guarded(t testing.TB, size int) []byte {
	m, err := unix.Mmap(-1, 0, 2*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err == nil {
		err = unix.Mprotect(m[size:], unix.PROT_NONE)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Munmap(m) })
	return m[:size:size]
}

func textTokenList(n int) []byte {
	var r raw
	token := textTokens(newRand())
	for range n {
		r.tok(token())
	}
	return r.b
}

// A kernel that declined everything would pass the comparison.
func TestKernelTakesText(t *testing.T) {
	if !useKernel {
		t.Skip("this CPU or build has no vector kernel")
	}
	if n, _ := tokenKernel(make([]uint32, 1000), textTokenList(1000), 0); n <= 1000-kernelTokens {
		t.Errorf("the kernel took %d of 1000 tokens", n)
	}
}

func BenchmarkTokenLists(b *testing.B) {
	const n = 50_000
	list, dst := textTokenList(n), make([]uint32, n)
	for name, decode := range tokenDecoders {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				decode(dst, list, 0)
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*n), "ns/token")
		})
	}
}
