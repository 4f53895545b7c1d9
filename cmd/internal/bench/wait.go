package bench

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Final marks an error that makes Await return at once.
func Final(err error) error { return finalError{err} }

type finalError struct{ error }

func (f finalError) Unwrap() error { return f.error }

// Await polls ok, with growing delays, until it returns nil or a Final error. After limit it returns
// the last error.
func Await(ctx context.Context, limit time.Duration, ok func() error) error {
	deadline := time.Now().Add(limit)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		err := ok()
		var f finalError
		switch {
		case err == nil:
			return nil
		case errors.As(err, &f) || ctx.Err() != nil:
			return err
		case time.Now().After(deadline):
			return fmt.Errorf("after %v: %w", limit, err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
	}
}
