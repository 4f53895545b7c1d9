package driver

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/router/client"
)

// ErrIncomplete means that a query failed, or that its response was marked.
var ErrIncomplete = fmt.Errorf("%w: no complete response", bench.ErrCluster)

// UntilComplete repeats a query while it returns ErrIncomplete. Attempts count from 0. The delay doubles, because a
// node's backlog mark outlasts many immediate retries.
func (c *Cluster) UntilComplete(query func(attempt int) error) {
	const maxAttempts, firstDelay = 10, 10 * time.Millisecond
	for attempt := 0; ; attempt++ {
		if err := query(attempt); !errors.Is(err, ErrIncomplete) || attempt+1 == maxAttempts {
			bench.Check(err)
			return
		}
		c.Sleep(firstDelay << attempt)
	}
}

// Scores returns the matched tokens by worker, from the query server or else from the node in turn.
func (c *Cluster) Scores(turn int, q client.Query) (matched map[string]int, partial bool, err error) {
	if c.Server != nil {
		matched, err = c.Server.Scores(c, q.Tokens)
		return matched, false, err
	}
	var response workload.Response
	if err := c.Pick(turn).HTTP.Post(c, "/query", q, &response); err != nil {
		return nil, false, err
	}
	matched, err = response.Matched()
	return matched, response.Partial, err
}

// Holders returns how many workers are credited with the whole prompt. A partial response counts as none.
func (c *Cluster) Holders(turn int, q client.Query) (n int, err error) {
	matched, partial, err := c.Scores(turn, q)
	for _, tokens := range matched {
		if tokens == len(q.Tokens) && !partial {
			n++
		}
	}
	return n, err
}

// CheckHolders returns an error unless Holders has the given result.
func (c *Cluster) CheckHolders(turn int, q client.Query, want int) error {
	got, err := c.Holders(turn, q)
	if err == nil && got != want && (c.Server == nil || !c.Server.Discards) {
		err = fmt.Errorf("%s credits %d workers, expected %d", c.Pick(turn).Name, got, want)
	}
	return err
}

// AwaitHolders waits until the given number of workers is credited with a marker.
func (c *Cluster) AwaitHolders(marker client.Query, workers int) {
	c.Await("the workers' last block", func() error { return c.CheckHolders(0, marker, workers) })
}

// Lag polls the node in turn for one worker's marker. The lag includes the query that first shows it. A pause
// between the polls grows with the lag, so that they cannot overload an index that is behind.
func (c *Cluster) Lag(turn int, marker client.Query, published time.Time, pause time.Duration) time.Duration {
	for {
		n, err := c.Holders(turn, marker)
		lag := time.Since(published)
		if n == 1 {
			return lag
		}
		c.CheckRunning()
		bench.Require(lag < ReadyTimeout, bench.ErrWrongAnswers, "a block is not visible after %v; the last query's error is %v", lag, err)
		if pause == 0 { // nothing else loads the index, so no query may fail
			bench.Check(err)
			continue
		}
		c.Sleep(pause + lag/8)
	}
}

// Outcome is that of one query.
type Outcome struct {
	Done     time.Time
	Latency  time.Duration
	Complete bool
}

// Outcomes are ordered by their end.
type Outcomes []Outcome

// Complete returns the number of queries with an unmarked response.
func (all Outcomes) Complete() (n int) {
	for _, o := range all {
		if o.Complete {
			n++
		}
	}
	return n
}

// MarkedShare returns the share of the queries that failed or got a marked response.
func (all Outcomes) MarkedShare() float64 {
	return float64(len(all)-all.Complete()) / float64(max(1, len(all)))
}

// LatencyMs returns a percentile of the latencies.
func (all Outcomes) LatencyMs(percentile float64) float64 {
	return meter.PercentileMs(bench.Map(all, func(o Outcome) time.Duration { return o.Latency }), percentile)
}

// MeanLatencyMs returns the mean of the latencies.
func (all Outcomes) MeanLatencyMs() float64 {
	var sum time.Duration
	for _, o := range all {
		sum += o.Latency
	}
	return sum.Seconds() * 1e3 / float64(max(1, len(all)))
}

// QueryLog collects outcomes. It is safe for concurrent use.
type QueryLog struct {
	mu       sync.Mutex
	outcomes Outcomes
}

// Add records a query that has just ended.
func (l *QueryLog) Add(latency time.Duration, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outcomes = append(l.outcomes, Outcome{time.Now(), latency, complete})
}

// Between returns the queries that ended in an interval.
func (l *QueryLog) Between(from, to time.Time) Outcomes {
	l.mu.Lock()
	defer l.mu.Unlock()
	byEnd := func(o Outcome, t time.Time) int { return o.Done.Compare(t) }
	first, _ := slices.BinarySearchFunc(l.outcomes, from, byEnd)
	end, _ := slices.BinarySearchFunc(l.outcomes, to, byEnd)
	return l.outcomes[first:end:end]
}

// Since returns the queries that have ended since a time.
func (l *QueryLog) Since(from time.Time) Outcomes { return l.Between(from, time.Now()) }

// Call is an encoded HTTP request. Without a body it is a GET.
type Call struct {
	Path   string
	Header http.Header
	Body   []byte
}

// Post returns a call with a body.
func Post(path, contentType string, body []byte) Call {
	return Call{path, http.Header{"Content-Type": {contentType}}, body}
}

// Packed returns a packed query. values are tokens or hashes.
func Packed[T uint32 | uint64](fields map[string]any, values []T) []byte {
	head := bench.Must(json.Marshal(fields))
	body := append(binary.LittleEndian.AppendUint32(nil, uint32(len(head))), head...)
	return bench.Must(binary.Append(body, binary.LittleEndian, values))
}

// Send copies the body of the response to a writer. After an error in the body, it also returns the response.
func (c Call) Send(ctx context.Context, via *http.Client, url string, body io.Writer) (*http.Response, error) {
	method := http.MethodPost
	if c.Body == nil {
		method = http.MethodGet
	}
	req, err := http.NewRequestWithContext(ctx, method, url+c.Path, bytes.NewReader(c.Body))
	if err != nil {
		return nil, err
	}
	maps.Copy(req.Header, c.Header)
	res, err := via.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	_, err = io.Copy(body, res.Body)
	return res, err
}

// Responses counts the results of Flood. A refusal is a 503 with Retry-After, or a response that the node cut off.
type Responses struct{ Served, Refused, Failed int }

// Total returns the number of requests that ended.
func (r Responses) Total() int { return r.Served + r.Refused + r.Failed }

// Flood has some clients repeat a call at the nodes in turn, with a pause, until stop. They do not honor Retry-After.
func (c *Cluster) Flood(nodes []*Node, clients int, call Call, pause, timeout time.Duration) (stop func() Responses) {
	var mu sync.Mutex
	var sum Responses
	count := func(n *int) {
		mu.Lock()
		defer mu.Unlock()
		*n++
	}
	end := c.Background(func(s *bench.Scenario) {
		s.Each(clients, clients, func(i int) {
			via := &http.Client{Timeout: timeout, Transport: &http.Transport{}}
			defer via.CloseIdleConnections()
			for ; ; s.Sleep(pause) {
				res, err := call.Send(s, via, nodes[i%len(nodes)].URL, io.Discard)
				switch ok := res != nil && res.StatusCode == http.StatusOK; {
				case ok && (err == nil || s.Err() != nil): // a dump outlasts the flood
					count(&sum.Served)
					continue
				case s.Err() != nil:
					return
				case ok, res != nil && res.StatusCode == http.StatusServiceUnavailable && res.Header.Get("Retry-After") != "":
					count(&sum.Refused)
				default:
					count(&sum.Failed)
				}
				s.Sleep(paceInterval - pause)
			}
		})
	})
	return func() Responses {
		end()
		return sum
	}
}
