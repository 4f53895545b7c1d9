package report

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/chaos/bench"
)

// Hex is a 64-bit number that JSON shows as "0x" and 16 digits.
type Hex uint64

// MarshalText implements encoding.TextMarshaler.
func (h Hex) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "0x%016x", uint64(h)), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *Hex) UnmarshalText(b []byte) error {
	v, err := strconv.ParseUint(string(b), 0, 64)
	*h = Hex(v)
	return err
}

// Spread summarizes one figure over several repetitions.
type Spread struct {
	Median float64   `json:"median"`
	Min    float64   `json:"min"`
	Max    float64   `json:"max"`
	Runs   []float64 `json:"runs"` // in order of measurement
}

// NewSpread summarizes runs. The median of an even count is the mean of the two middle values.
func NewSpread(runs []float64) Spread {
	if len(runs) == 0 {
		return Spread{Median: math.NaN(), Min: math.NaN(), Max: math.NaN()}
	}
	s := slices.Sorted(slices.Values(runs))
	n := len(s)
	return Spread{Median: (s[(n-1)/2] + s[n/2]) / 2, Min: s[0], Max: s[n-1], Runs: runs}
}

// Text formats the median with a verb such as "%.2f", and adds the range if the runs differ.
func (s Spread) Text(verb string) string {
	if s.Min == s.Max {
		return fmt.Sprintf(verb, s.Median)
	}
	return fmt.Sprintf(verb+" ("+verb+".."+verb+")", s.Median, s.Min, s.Max)
}

// Median returns the median of some values.
func Median(values []float64) float64 { return NewSpread(values).Median }

// SpreadOf summarizes the value that figure extracts from each run.
func SpreadOf[T any](runs []T, figure func(T) float64) Spread {
	return NewSpread(bench.Map(runs, figure))
}

// Sum adds up values.
func Sum[T int | uint64 | float64](values []T) (sum T) {
	for _, v := range values {
		sum += v
	}
	return sum
}

// MostOverMean is 1 when all values are equal, and 0 when all are 0.
func MostOverMean[T int | uint64 | float64](values []T) float64 {
	if Sum(values) == 0 {
		return 0
	}
	return float64(slices.Max(values)) * float64(len(values)) / float64(Sum(values))
}
