package workerfile

import (
	"context"
	"iter"

	"golang.org/x/sync/errgroup"
)

// Concurrency is the number of log entries that Raft writes and sends at once.
const Concurrency = 64

// ChangeAll calls change for several workers at a time, so that their requests share Raft's disk writes. After an error
// it starts no further call. It waits for the running ones, so their outcomes are known, and returns the first error.
func ChangeAll[Worker any](workers iter.Seq[Worker], change func(Worker) error) error {
	running, failed := errgroup.WithContext(context.Background())
	running.SetLimit(Concurrency)
	for w := range workers {
		if failed.Err() != nil {
			break
		}
		running.Go(func() error {
			if failed.Err() != nil { // while this call waited for its turn
				return nil
			}
			return change(w)
		})
	}
	return running.Wait()
}
