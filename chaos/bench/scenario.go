package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/transport"
)

// A Scenario is one run of a benchmark, or a part of one. Like a test, it ends at its first failed step, and then
// releases what it has started. Its context ends with it.
//
// A step fails through Check, Must or Require, which unwind to the nearest Try or Run. Only the goroutine of Run, and
// those that a Scenario starts, may therefore take steps.
type Scenario struct {
	context.Context
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	cleanups []func()
}

// failure is the panic of a failed step.
type failure struct{ error }

// Check fails the current step unless err is nil.
func Check(err error) {
	if err != nil {
		panic(failure{err})
	}
}

// Must is Check for a call that also returns a value.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Require fails the current step unless ok is set. Its error wraps kind.
func Require(ok bool, kind error, format string, args ...any) {
	if !ok {
		Check(fmt.Errorf("%w: %w", kind, fmt.Errorf(format, args...)))
	}
}

// Try returns the error of the first step that fails. Other panics pass through it.
func Try(steps func()) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case failure:
			err = p.error
		default:
			panic(p)
		}
	}()
	steps()
	return nil
}

// Run plays a scenario, and returns the error that ended it, with those of its clean-up.
func Run(ctx context.Context, play func(*Scenario)) error {
	s := newScenario(ctx)
	err := Try(func() { play(s) })
	if cause := context.Cause(s); cause != nil && !errors.Is(err, cause) { // after Fail, steps report only the cancellation
		err = cause
	}
	return errors.Join(err, s.close())
}

// Result is Run for a scenario that returns a value.
func Result[T any](ctx context.Context, play func(*Scenario) T) (result T, err error) {
	err = Run(ctx, func(s *Scenario) { result = play(s) })
	return result, err
}

func newScenario(ctx context.Context) *Scenario {
	s := new(Scenario)
	s.Context, s.cancel = context.WithCancelCause(ctx)
	return s
}

func (s *Scenario) close() (errs error) {
	s.cancel(nil)
	s.mu.Lock()
	cleanups := s.cleanups
	s.cleanups = nil
	s.mu.Unlock()
	for _, cleanup := range slices.Backward(cleanups) {
		errs = errors.Join(errs, Try(cleanup))
	}
	return errs
}

// Part plays a nested scenario, whose error and stages begin with its name.
func (s *Scenario) Part(name string, play func(*Scenario)) {
	s.Stage("%s", name)
	if err := Run(WithProgress(s, func(stage string) { s.Stage("%s: %s", name, stage) }), play); err != nil {
		Check(fmt.Errorf("%s: %w", name, err))
	}
}

// Scope returns a nested scenario for resources that end may release early. They otherwise last as long as s.
func (s *Scenario) Scope() (scope *Scenario, end func()) {
	scope = newScenario(s)
	end = func() { Check(scope.close()) }
	s.Cleanup(end)
	return scope, end
}

// Fail ends the scenario from any goroutine.
func (s *Scenario) Fail(err error) { s.cancel(err) }

// Cleanup adds steps for the end of the scenario, when its context is done. The latest run first.
func (s *Scenario) Cleanup(steps func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cleanups = append(s.cleanups, steps)
}

// TempDir returns a new directory that lasts as long as the scenario.
func (s *Scenario) TempDir() string {
	dir := Must(os.MkdirTemp("", "kvcluster-bench-"))
	s.Cleanup(func() { Check(os.RemoveAll(dir)) })
	return dir
}

// Sleep waits for d.
func (s *Scenario) Sleep(d time.Duration) { Check(transport.Sleep(s, d)) }

// Poll calls try, with growing delays, until it returns nil. After limit it returns the last error.
func (s *Scenario) Poll(limit time.Duration, try func() error) error {
	deadline := time.Now().Add(limit)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		if err := try(); err == nil || time.Now().After(deadline) {
			return err
		}
		s.Sleep(pause)
	}
}

// Go takes steps beside the caller. If one fails, so does the scenario.
func (s *Scenario) Go(steps func()) (wait func()) {
	var running sync.WaitGroup
	running.Go(func() {
		if err := Try(steps); err != nil {
			s.Fail(err)
		}
	})
	s.Cleanup(running.Wait)
	return func() {
		running.Wait()
		Check(context.Cause(s))
	}
}

// Background plays a nested scenario beside the caller, until stop cancels it and waits for it. If it fails
// before that, so does s.
func (s *Scenario) Background(play func(*Scenario)) (stop func()) {
	ctx, cancel := context.WithCancel(s)
	var running sync.WaitGroup
	running.Go(func() {
		if err := Run(ctx, play); err != nil && ctx.Err() == nil {
			s.Fail(err)
		}
	})
	s.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

// Each takes the steps 0 to n-1, at most limit at a time. It begins none after a failure.
func (s *Scenario) Each(n, limit int, step func(i int)) {
	group, ctx := errgroup.WithContext(s)
	var next atomic.Int64
	for range min(n, limit) {
		group.Go(func() error {
			return Try(func() {
				for i := int(next.Add(1)) - 1; i < n && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
					step(i)
				}
			})
		})
	}
	Check(cmp.Or(group.Wait(), s.Err()))
}

type progressKey struct{}

// WithProgress returns a context whose scenarios pass their stages to show, from any goroutine.
func WithProgress(ctx context.Context, show func(string)) context.Context {
	return context.WithValue(ctx, progressKey{}, show)
}

// Stage reports what is being measured.
func (s *Scenario) Stage(format string, args ...any) {
	if show, ok := s.Value(progressKey{}).(func(string)); ok {
		show(fmt.Sprintf(format, args...))
	}
}

// Interleave yields each repetition with each arm. Every repetition starts with the next arm, so that drift on the
// machine affects all arms alike.
func Interleave[Arm any](repetitions int, arms []Arm) iter.Seq2[int, Arm] {
	return func(yield func(int, Arm) bool) {
		for repetition := range repetitions {
			for turn := range arms {
				if !yield(repetition, arms[(repetition+turn)%len(arms)]) {
					return
				}
			}
		}
	}
}
