package e2e

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// counterWatch scrapes nodes continuously and fails the test if a counter decreases.
type counterWatch struct {
	t    *testing.T
	stop func()

	mu       sync.Mutex                    // guards last and compared
	last     map[string]map[string]float64 // by node and series
	compared int
}

func watchCounters(t *testing.T, urls []string) *counterWatch {
	w := &counterWatch{t: t, last: map[string]map[string]float64{}}
	for _, url := range urls {
		w.add(url)
	}
	done := make(chan struct{})
	var loop sync.WaitGroup
	loop.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(200 * time.Millisecond):
				w.scrapeAll()
			}
		}
	})
	w.stop = sync.OnceFunc(func() {
		close(done)
		loop.Wait()
		if w.scrapeAll(); w.compared < 1000 {
			t.Errorf("only %d counter samples were compared", w.compared)
		}
	})
	t.Cleanup(w.stop)
	return w
}

func (w *counterWatch) add(url string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last[url] = nil
}

// forget stops watching a node that is about to be killed.
func (w *counterWatch) forget(url string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.last, url)
}

func (w *counterWatch) scrapeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for url, before := range w.last {
		now, err := scrapeCounters(url)
		if err != nil {
			w.t.Errorf("scrape %s: %v", url, err)
			continue
		}
		for series, old := range before {
			value, exported := now[series]
			switch w.compared++; {
			case exported && value < old:
				w.t.Errorf("%s: %s fell from %v to %v", url, series, old, value)
			case !exported && !strings.HasPrefix(series, "kvcluster_stream_") && !strings.Contains(series, "peer="):
				// Only the series of a stream or a peer may end. Otherwise a sum would fall.
				w.t.Errorf("%s: %s disappeared at %v", url, series, old)
			}
		}
		w.last[url] = now
	}
}

// scrapeCounters returns the series that may only rise: counters, histograms and summary totals.
func scrapeCounters(url string) (map[string]float64, error) {
	resp, err := http.Get(url + "/metrics")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	values, kind := map[string]float64{}, ""
	for line := range strings.Lines(string(text)) {
		i := strings.LastIndexByte(line, ' ')
		series, last := line[:i], strings.TrimSpace(line[i:])
		switch {
		case strings.HasPrefix(line, "# TYPE"):
			kind = last
		case line[0] == '#' || kind == "gauge" || strings.Contains(series, "quantile="):
		default:
			if values[series], err = strconv.ParseFloat(last, 64); err != nil {
				return nil, err
			}
		}
	}
	return values, nil
}
