package wire

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// standardHashes reads an array of hashes with the standard library.
func standardHashes(data []byte) (out []uint64, ok bool) {
	var raw []json.RawMessage
	if json.Unmarshal(data, &raw) != nil || raw == nil {
		return nil, false
	}
	for _, text := range raw {
		v, err := strconv.ParseUint(string(text), 10, 64)
		if signed, signedErr := strconv.ParseInt(string(text), 10, 64); err != nil && signedErr == nil && signed < 0 {
			v, err = uint64(signed), nil
		}
		if err != nil {
			return nil, false
		}
		out = append(out, v)
	}
	return out, true
}

func randomHashes(n int, separator string) []byte {
	r := rand.New(rand.NewPCG(5, 6))
	texts := make([]string, n)
	for i := range texts {
		if texts[i] = strconv.FormatInt(int64(r.Uint64()), 10); r.IntN(4) == 0 {
			texts[i] = strconv.FormatUint(r.Uint64(), 10)
		}
	}
	return []byte("[" + strings.Join(texts, separator) + "]")
}

func FuzzHashes(f *testing.F) {
	for _, separator := range []string{",", ", ", ",  ", " ,\n"} {
		f.Add(randomHashes(40, separator))
	}
	for _, number := range []string{
		"18446744073709551615", "18446744073709551616", "18446744073709560000", "99999999999999999999", "184467440737095516150",
		"-9223372036854775808", "-9223372036854775809", "-18446744073709551615", "10000000000000000", "-10000000000000000",
		"9999999999999999", "01234567890123456789", "-00000000000000000", "12345678901234567.0", "1234567\xb9012345678", "--12345678901234567",
	} {
		f.Add([]byte("[" + number + ",12345678901234567890,1]"))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		want, ok := standardHashes(data)
		j := NewJSON(data)
		got, err := j.Hashes(nil)
		if err == nil {
			err = j.End()
		}
		if (err == nil) != ok || ok && !slices.Equal(got, want) {
			t.Fatalf("%q: %v, %v; want %v, valid %v", data, got, err, want, ok)
		}
	})
}

func BenchmarkHashes(b *testing.B) {
	const n = 8192
	text, dst := randomHashes(n, ","), make([]uint64, 0, n)
	b.ReportAllocs()
	for b.Loop() {
		if got, err := NewJSON(text).Hashes(dst); err != nil || len(got) != n {
			b.Fatal(len(got), err)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/n, "ns/hash")
}
