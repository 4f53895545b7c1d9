package wire

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"reflect"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// numberList returns a JSON array of n tokens or hashes. One element in rare is an edge case.
func numberList(r *rand.Rand, n, rare int, hashes bool, separator string) []byte {
	edges := []string{"0", "00", "07", "-0", "-1", "9999999", "10000000", "100000005", "4294967295", "4294967296", "1e3", "1.5", "", " 1", "1 ", "1 2", "\n3",
		"9999999999999999", "10000000000000000", "01234567890123456789", "18439999999999999999", "18446744073709551615", "18446744073709551616",
		"-9219999999999999999", "-9223372036854775808", "-9223372036854775809", "99999999999999999999", "100000000000000000000", "--12345678901234567"}
	text := []byte{'['}
	for i := range n {
		if i > 0 {
			text = append(text, separator...)
		}
		switch {
		case r.IntN(rare) == 0:
			text = append(text, edges[r.IntN(len(edges))]...)
		case !hashes:
			text = strconv.AppendUint(text, r.Uint64N(200_000)>>(r.IntN(2)*r.IntN(18)), 10)
		case r.IntN(2) == 0:
			text = strconv.AppendInt(text, int64(r.Uint64()), 10)
		default:
			text = strconv.AppendUint(text, r.Uint64(), 10)
		}
	}
	return append(text, ']')
}

// guarded returns memory whose end is followed by a page that cannot be read.
func guarded(t testing.TB, size int) []byte {
	page := os.Getpagesize()
	size = (size/page + 1) * page
	m, err := unix.Mmap(-1, 0, size+page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err == nil {
		err = unix.Mprotect(m[size:], unix.PROT_NONE)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Munmap(m) })
	return m[:size:size]
}

// compareKernels checks that values, errors and positions do not depend on the kernels, and that
// nothing is written beyond the capacity of dst.
func compareKernels[T uint32 | uint64](t *testing.T, text []byte, capacity int, parse func(*JSON, []T) ([]T, error)) {
	defer func(was bool) { useKernels = was }(useKernels)
	memory := make([]T, capacity+8)
	vector, portable := NewJSON(text), NewJSON(text)
	got, gotErr := parse(vector, memory[:0:capacity])
	useKernels = false
	want, wantErr := parse(portable, []T{})
	if !reflect.DeepEqual(got, want) || !reflect.DeepEqual(gotErr, wantErr) || vector.Mark() != portable.Mark() {
		t.Fatalf("%q:\nkernel   %v, %v\nportable %v, %v", text, got, gotErr, want, wantErr)
	}
	if !reflect.DeepEqual(memory[capacity:], make([]T, 8)) {
		t.Fatalf("wrote beyond a capacity of %d: %v", capacity, memory[capacity:])
	}
}

func FuzzKernels(f *testing.F) {
	for seed := range uint64(1500) {
		damage := []byte{byte(seed / 4), ",] 0-/:"[seed%7]}
		f.Add(seed, uint16(seed*7), damage[seed/4%2:][:seed/8%2])
	}
	memory := guarded(f, 16<<10)
	f.Fuzz(func(t *testing.T, seed uint64, at uint16, damage []byte) {
		r := rand.New(rand.NewPCG(seed, 1))
		list := numberList(r, r.IntN(300), 20+r.IntN(500), seed&1 == 0, ", "[:1+seed>>1&1])
		copy(list[int(at)%len(list):], damage)
		list = list[:len(list)-r.IntN(2)*r.IntN(2)]
		text := memory[len(memory)-len(list):]
		copy(text, list)
		compareKernels(t, text, r.IntN(400), (*JSON).Tokens)
		compareKernels(t, text, r.IntN(400), (*JSON).Hashes)
	})
}

// A kernel that declined everything would pass the comparison.
func TestKernelsTakeOrdinaryLists(t *testing.T) {
	if !useKernels {
		t.Skip("this CPU or build has no vector kernels")
	}
	for _, separator := range []string{",", ", "} {
		for _, hashes := range []bool{false, true} {
			text := numberList(rand.New(rand.NewPCG(1, 2)), 100, math.MaxInt, hashes, separator)
			text = append([]byte("[1234567,"), text[1:]...)
			n, _ := tokenKernel(make([]uint32, 100), text, 9)
			if hashes {
				n, _ = hashKernel(make([]uint64, 100), text, 9)
			}
			if n < 80 {
				t.Errorf("separator %q, hashes %v: the kernel took %d of 100 elements", separator, hashes, n)
			}
		}
	}
}

func BenchmarkKernels(b *testing.B) {
	const n = 50_000
	available := useKernels
	defer func() { useKernels = available }()
	tokens, hashes := make([]uint32, n), make([]uint64, n)
	for _, ofHashes := range []bool{false, true} {
		text := numberList(rand.New(rand.NewPCG(1, 2)), n, math.MaxInt, ofHashes, ",")
		for _, vector := range []bool{false, available} {
			b.Run(fmt.Sprintf("hashes=%v/vector=%v", ofHashes, vector), func(b *testing.B) {
				useKernels = vector
				for b.Loop() {
					var err error
					if ofHashes {
						_, err = NewJSON(text).Hashes(hashes[:0])
					} else {
						_, err = NewJSON(text).Tokens(tokens[:0])
					}
					if err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(b.Elapsed())/float64(b.N*n), "ns/element")
			})
		}
	}
}
