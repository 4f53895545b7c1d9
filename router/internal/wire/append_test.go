package wire

import (
	"math"
	"strconv"
	"testing"
)

func TestAppendUintAgreesWithStrconv(t *testing.T) {
	numbers := []uint64{math.MaxUint32, 1 << 32, 1<<32 + 123, math.MaxUint64}
	for n := range uint64(100_100) {
		numbers = append(numbers, n)
	}
	for _, n := range numbers {
		if got := string(AppendUint([]byte("["), n)); got != "["+strconv.FormatUint(n, 10) {
			t.Fatalf("%d is written as %s", n, got)
		}
	}
}
