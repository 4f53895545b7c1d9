package bench_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
)

var errStep = errors.New("step")

func TestAFailedStepEndsTheScenarioAndReleasesItsResources(t *testing.T) {
	errCleanup := errors.New("clean-up")
	var order []string
	err := bench.Run(t.Context(), func(s *bench.Scenario) {
		s.Cleanup(func() { order = append(order, "first") })
		s.Cleanup(func() { bench.Check(errCleanup) })
		s.Background(func(s *bench.Scenario) {
			<-s.Done()
			order = append(order, "background")
		})
		s.Part("part", func(*bench.Scenario) { bench.Check(errStep) })
		t.Error("the scenario went on")
	})
	if !errors.Is(err, errStep) || !errors.Is(err, errCleanup) || !slices.Equal(order, []string{"background", "first"}) {
		t.Errorf("error %v, order %v", err, order)
	}
}

func TestAFailureInAnyGoroutineIsTheScenariosError(t *testing.T) {
	for name, start := range map[string]func(*bench.Scenario){
		"Go":         func(s *bench.Scenario) { s.Go(func() { bench.Check(errStep) }) },
		"Background": func(s *bench.Scenario) { s.Background(func(*bench.Scenario) { bench.Check(errStep) }) },
		"Each":       func(s *bench.Scenario) { s.Each(9, 3, func(i int) { bench.Require(i != 4, errStep, "at 4") }) },
	} {
		err := bench.Run(t.Context(), func(s *bench.Scenario) {
			start(s)
			s.Sleep(time.Minute)
		})
		if !errors.Is(err, errStep) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestOtherPanicsPassThrough(t *testing.T) {
	defer func() {
		if p := recover(); p != errStep {
			t.Errorf("recovered %v", p)
		}
	}()
	_ = bench.Try(func() { panic(errStep) })
}

func TestInterleaveRotatesTheArms(t *testing.T) {
	got := make([]string, 2)
	for repetition, arm := range bench.Interleave(2, []string{"a", "b", "c"}) {
		got[repetition] += arm
	}
	if want := []string{"abc", "bca"}; !slices.Equal(got, want) {
		t.Errorf("arms %v, want %v", got, want)
	}
}
