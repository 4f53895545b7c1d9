package driver

import (
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
)

// script returns its errors in turn, and then nil.
func script(errs ...error) func() error {
	return func() (err error) {
		if len(errs) > 0 {
			err, errs = errs[0], errs[1:]
		}
		return err
	}
}

func TestRestBeginsAfterTheLastActivity(t *testing.T) {
	busy := errors.New("busy")
	err := bench.Run(t.Context(), func(s *bench.Scenario) {
		c, polls, activity := &Cluster{Scenario: s}, 0, script(nil, busy)
		quiet := c.AwaitRestBy(Rest{
			Limit:    time.Hour,
			Activity: func() error { polls++; return activity() },
			Quiet: func() time.Duration { // every third poll ends the quiet time
				return time.Duration(polls%3) * time.Hour
			},
			Confirm: script(busy),
		})
		if polls != 6 || quiet != 3 {
			t.Errorf("%d of %d polls were at rest, expected 3 of 6", quiet, polls)
		}
		c.AwaitRestBy(Rest{Activity: script(busy)})
	})
	if !errors.Is(err, busy) || !errors.Is(err, bench.ErrCluster) {
		t.Errorf("activity after the limit gave %v", err)
	}
}
