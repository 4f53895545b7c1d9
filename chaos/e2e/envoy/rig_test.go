//go:build ondemand

package envoy

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

var (
	envoyBinary = flag.String("envoy", "", "Envoy's executable")
	ourBinary   = flag.String("kvcluster", "", "the kvcluster executable")
)

const (
	blockSize = 16
	timeout   = time.Minute
	// slowTokens is an output that takes an engine days, so that only skip ends it.
	slowTokens = 50000
)

func TestMain(m *testing.M) {
	rig.ClearSettings()
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(timeout); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v for %s", timeout, what)
		}
	}
}

type picker struct {
	*rig.Process
	address, monitoring string
}

func (p picker) refuses() bool {
	conn, err := net.Dial("tcp", p.address)
	if err == nil {
		conn.Close()
	}
	return err != nil
}

// site is Envoy, its pickers, their index and two mock engines.
type site struct {
	*Envoy
	fleet   *mockfleet.Fleet
	nodes   []*rig.Node
	pickers []picker
	skipped atomic.Int64 // engine time beyond the regular steps
}

// watch ends p with the test, and shows its log after a failure.
func watch(t *testing.T, p *rig.Process) {
	t.Cleanup(func() {
		if p.Kill(); t.Failed() {
			t.Logf("%s:\n%s", p.Name, rig.LastLines(p.Log, 15))
		}
	})
}

func startSite(t *testing.T, nodes, pickers int, flags []string, edit func(*site, *Config)) *site {
	s, dir := &site{}, t.TempDir()
	var err error
	s.fleet, err = mockfleet.Start(2, mockengine.Config{Model: "chat", BlockSize: blockSize, Capacity: 1 << 16, DecodeRate: 0.1}, nil, slog.New(slog.DiscardHandler))
	must(t, err)
	var clock sync.WaitGroup
	clock.Go(func() { s.runEngines(t) })
	t.Cleanup(func() { clock.Wait(); must(t, s.fleet.Close()) })
	launcher := &rig.Launcher{Command: []string{*ourBinary}, Dir: dir}
	var index []string
	for i := range nodes {
		n, err := launcher.Start(t.Context(), fmt.Sprint("node", i))
		must(t, err)
		watch(t, n.Process)
		must(t, n.AwaitHTTP(t.Context(), n.URL+"/ready"))
		s.nodes, index = append(s.nodes, n), append(index, n.URL)
	}
	must(t, s.fleet.Register(t.Context(), index[0], "engine"))
	options := Options{Binary: *envoyBinary, Config: "../../../deploy/envoy.yaml", Dir: dir}
	peers, err := rig.FreeAddresses(pickers)
	must(t, err)
	for i := range pickers {
		at, err := rig.FreeAddresses(2)
		must(t, err)
		at = append(at, peers[i])
		p, err := launcher.Run(fmt.Sprint("picker", i), append([]string{
			"picker", "--server", strings.Join(index, ","), "--listen", at[0], "--health-listen", at[1], "--metrics-listen", at[2], "--load-peers", strings.Join(peers, ","),
			"--index-timeout", "3s", "--tokenize-timeout", "30s", "--probe-timeout", "30s", "--drain", "2m", // the machine may be busy
			"--public-routing", // each engine's first response is compared with its prediction too
		}, flags...)...)
		must(t, err)
		watch(t, p)
		must(t, p.AwaitHTTP(t.Context(), "http://"+at[2]+"/ready"))
		s.pickers, options.Pickers = append(s.pickers, picker{p, at[0], "http://" + at[2]}), append(options.Pickers, Picker{at[0], at[1]})
	}
	if edit != nil {
		options.Edit = func(c *Config) { edit(s, c) }
	}
	s.Envoy, err = Start(t.Context(), options)
	must(t, err)
	watch(t, s.Process)
	eventually(t, "healthy pickers", func() bool { return s.healthyPickers(t) == pickers })
	return s
}

// runEngines gives the engines ten seconds, one output token, in each step.
func (s *site) runEngines(t *testing.T) {
	for now := time.Duration(0); t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
		now += 10 * time.Second
		for _, engine := range s.fleet.Engines {
			if _, err := engine.Advance(now + time.Duration(s.skipped.Load())); err != nil {
				t.Error(err)
			}
		}
	}
}

// skip ends every generation.
func (s *site) skip() { s.skipped.Add(int64(slowTokens * 10 * time.Second)) }

func get(t *testing.T, url string) (status int, body string) {
	t.Helper()
	res, err := client.Get(url)
	must(t, err)
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	must(t, err)
	return res.StatusCode, string(raw)
}

// gauge returns a value from a page of Envoy's or Prometheus's statistics.
func gauge(t *testing.T, url, name string) int {
	t.Helper()
	_, page := get(t, url)
	_, rest, _ := strings.Cut("\n"+page, "\n"+name+" ")
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.Atoi(value)
	must(t, err)
	return n
}

func (s *site) healthyPickers(t *testing.T) int {
	return gauge(t, s.AdminURL+"/stats?filter=membership_healthy", "cluster.pickers.membership_healthy:")
}

func (p picker) inFlight(t *testing.T) int {
	return gauge(t, p.monitoring+"/metrics", "kvcluster_proxy_requests_in_flight")
}

var (
	client    = &http.Client{Transport: &http.Transport{}, Timeout: 2 * timeout}
	wordsUsed atomic.Int64
)

// words returns a prompt of new tokens.
func words(count, width int) string {
	var b strings.Builder
	for range count {
		fmt.Fprintf(&b, "%0*d ", width, wordsUsed.Add(1))
	}
	return b.String()
}

// reply is a streamed response whose first chunk has arrived.
type reply struct {
	worker, basis     string
	predicted, output int
	body              io.ReadCloser
	lines             *bufio.Scanner
	text              string
	cached            int // known after finish
}

func begin(ctx context.Context, base, prompt string, output int, header ...string) (*reply, error) {
	body := fmt.Sprintf(`{"model":"chat","stream":true,"max_tokens":%d,"prompt":"%s"}`, output, prompt)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, base+"/v1/completions", strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if header != nil {
		req.Header.Set(header[0], header[1])
	}
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	r := &reply{worker: res.Header.Get("X-Kvcluster-Worker"), basis: res.Header.Get("X-Kvcluster-Basis"), output: output, body: res.Body, lines: bufio.NewScanner(res.Body)}
	r.predicted, _ = strconv.Atoi(res.Header.Get("X-Kvcluster-Predicted-Tokens")) // absent without a picker
	r.lines.Buffer(nil, 1<<20)
	if res.StatusCode != http.StatusOK {
		r.lines.Scan()
		err = fmt.Errorf("%s: %s", res.Status, r.lines.Text())
	} else if err = r.next(); err == nil {
		return r, nil
	}
	res.Body.Close()
	return nil, err
}

// next reads a chunk, and returns io.EOF after the last.
func (r *reply) next() error {
	for r.lines.Scan() {
		data, ok := bytes.CutPrefix(r.lines.Bytes(), []byte("data: "))
		if !ok {
			continue
		}
		if string(data) == "[DONE]" {
			return io.EOF
		}
		var chunk struct {
			Choices [1]struct{ Text string }
			Usage   struct {
				Details struct {
					Cached int `json:"cached_tokens"`
				} `json:"prompt_tokens_details"`
			}
		}
		err := json.Unmarshal(data, &chunk)
		r.text, r.cached = r.text+chunk.Choices[0].Text, chunk.Usage.Details.Cached
		return err
	}
	return errors.Join(errors.New("the stream was cut"), r.lines.Err())
}

func (r *reply) finish() (err error) {
	defer r.body.Close()
	for err == nil {
		err = r.next()
	}
	if err != io.EOF {
		return err
	}
	if got := len(strings.Fields(r.text)); got != r.output {
		return fmt.Errorf("received %d of %d tokens", got, r.output)
	}
	_, err = io.Copy(io.Discard, r.body)
	return err
}

func ask(t *testing.T, base, prompt string, header ...string) *reply {
	t.Helper()
	r, err := begin(t.Context(), base, prompt, 2, header...)
	must(t, err)
	must(t, r.finish())
	return r
}

// traffic sends requests until stop is called, and fails the test if one fails.
func (s *site) traffic(t *testing.T) (served *atomic.Int64, stop func()) {
	served = new(atomic.Int64)
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for ctx.Err() == nil {
				r, err := begin(context.Background(), s.URL, words(100, 4), 2)
				if err == nil {
					err = r.finish()
				}
				if served.Add(1); err != nil {
					t.Errorf("a request failed: %v", err)
				}
			}
		})
	}
	return served, func() { cancel(); clients.Wait() }
}
