package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// ShowProgress returns a context whose scenarios' current stage is written to w every two seconds, until stop returns.
func ShowProgress(ctx context.Context, w io.Writer) (_ context.Context, stop func()) {
	var stage atomic.Value
	stage.Store("")
	end := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for ticks := time.Tick(2 * time.Second); ; {
			select {
			case <-end:
				return
			case <-ticks:
				fmt.Fprintln(w, stage.Load())
			}
		}
	})
	return WithProgress(ctx, func(s string) { stage.Store(s) }), func() {
		close(end)
		writer.Wait()
	}
}

// WriteJSON writes a result as indented JSON.
func WriteJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(v)
}
