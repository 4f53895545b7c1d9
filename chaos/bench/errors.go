package bench

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// ErrCluster reports that nodes failed or did not reach the expected state. The run's figures are
// discarded.
var ErrCluster = errors.New("cluster benchmark")

// ErrJob reports an unknown benchmark or an invalid setting. Commands treat it as a usage error.
var ErrJob = errors.New("invalid setting")

// ErrWrongAnswers reports that the index under test differs from the reference model. The run's
// figures are discarded.
var ErrWrongAnswers = errors.New("wrong answers")

// Within returns an error that wraps ErrJob if a value of a setting is out of its range.
func Within[T cmp.Ordered](setting string, low, high T, values ...T) error {
	for _, v := range values {
		if !(low <= v && v <= high) { // also NaN
			return fmt.Errorf("%w: %s is %v, expected %v to %v", ErrJob, setting, v, low, high)
		}
	}
	return nil
}

// Among returns an error that wraps ErrJob if a name is not a known one.
func Among(what string, known []string, names ...string) error {
	for _, name := range names {
		if !slices.Contains(known, name) {
			return fmt.Errorf("%w: unknown %s %q, expected one of %s", ErrJob, what, name, strings.Join(known, ", "))
		}
	}
	return nil
}

// Map returns the results of a function for all elements.
func Map[E, R any](elements []E, of func(E) R) []R {
	results := make([]R, len(elements))
	for i, e := range elements {
		results[i] = of(e)
	}
	return results
}

// Selects reports whether a list of names, of which an empty one means all, includes a name.
func Selects(only []string, name string) bool { return len(only) == 0 || slices.Contains(only, name) }

// OnlyLoopback refuses a machine on which another project's program could reach a network, or be reached from one.
func OnlyLoopback(programs, benchmark string) error {
	interfaces, err := net.Interfaces()
	for _, i := range interfaces {
		if i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 {
			return fmt.Errorf("%w: %s would use the interface %s; use `make bench NAME=%s`, which creates a network namespace", ErrJob, programs, i.Name, benchmark)
		}
	}
	return err
}
