package bench

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrCluster reports that nodes failed or did not reach the expected state. The run's figures are
// discarded.
var ErrCluster = errors.New("cluster benchmark")

// ErrJob reports an unknown benchmark or an invalid setting. Commands treat it as a usage error.
var ErrJob = errors.New("unknown benchmark")

// ErrWrongAnswers reports that the index under test differs from the reference model. The run's
// figures are discarded.
var ErrWrongAnswers = errors.New("wrong answers")

// CheckRowNames returns an error that wraps ErrJob if only names an unknown row.
func CheckRowNames[R any](only []string, rows []R, nameOf func(R) string) error {
	var names []string
	for _, row := range rows {
		names = append(names, nameOf(row))
	}
	for _, name := range only {
		if !slices.Contains(names, name) {
			return fmt.Errorf("%w: unknown row %q; the rows are %s", ErrJob, name, strings.Join(names, ", "))
		}
	}
	return nil
}
