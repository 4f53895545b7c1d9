package bench

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrCluster: nodes did not do what they should: no figure is made of it.
var ErrCluster = errors.New("cluster benchmark")

// ErrJob: the job names something that does not exist.
var ErrJob = errors.New("unknown benchmark")

// ErrWrongAnswers: the index under test does not answer as it must. No figure of such
// a run means anything.
var ErrWrongAnswers = errors.New("wrong answers")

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
