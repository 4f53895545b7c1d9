package rig

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"golang.org/x/sys/unix"
)

// AwaitHTTP polls a URL of the process until it responds with 200.
func (p *Process) AwaitHTTP(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*startTimeout) // many may start at once
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	transport := &http.Transport{DisableKeepAlives: true}
	for {
		if res, err := transport.RoundTrip(req); err == nil {
			res.Body.Close()
			if res.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s at %s: %w\n%s", p.Name, url, ctx.Err(), LastLines(p.Log, 10))
		case <-p.done:
			return p.exitError()
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// CPU returns the CPU time of a running process.
func (p *Process) CPU() (time.Duration, error) {
	var ts unix.Timespec
	// CPUCLOCK_SCHED of the process ID; see clock_getcpuclockid.
	if err := unix.ClockGettime(int32(^p.PID()<<3|2), &ts); err != nil {
		return 0, fmt.Errorf("CPU clock of %s: %w\n%s", p.Name, err, LastLines(p.Log, 10))
	}
	return time.Duration(ts.Nano()), nil
}
