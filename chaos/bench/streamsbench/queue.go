package streamsbench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/goodput"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

const (
	// The chats take a tenth of the slots.
	chatsPerSecond, chatPrompt, chatOutput = 1, 300, 6
	// These are means. A request of a batch holds its slot for about six seconds.
	batchPrompt, batchOutput = 400, 24
	// idleTime is how long the chats have the fleet to themselves.
	idleTime = 15 * time.Second
)

// Queue runs the situations batch, tenants and kill of package goodput in real time, with proxies and engines as
// processes. The engines are so slow that the CPU of the machine does not matter.
type Queue struct {
	Kvcluster string
	Baseline  string         // a binary without a queue, for the throughput; may be empty
	VLLM      []string       // starts a vLLM server, given the arguments of chaos/engines/chat.py; nil = mock engines
	Only      *regexp.Regexp // matches the names of the rows to run
	Replicas  []int
	Window    time.Duration // of a batch
	Parallel  int           // rows at a time, each with its own engines
	Seed      uint64
	Log       *slog.Logger
}

// row measures one situation behind a number of new proxies.
type row struct {
	goodput.Figure // without its measure's name and its samples
	replicas       int
	play           func(*trial)
}

func (r row) String() string {
	return fmt.Sprintf("%s, %s, replicas %d", r.Situation, r.Variant, r.replicas)
}

// trial is a row in progress.
type trial struct {
	Queue
	row
	*bench.Scenario
	engines *slowEngines
	figures goodput.Figures
}

func (q Queue) rows() (rows []row) {
	add := func(situation goodput.Situation, variant string, play func(*trial)) {
		for _, n := range q.Replicas {
			r := row{goodput.Figure{Situation: situation, Measure: goodput.Measure{Variant: variant}}, n, play}
			if q.Only.MatchString(r.String()) {
				rows = append(rows, r)
			}
		}
	}
	for _, multiple := range []int{1, 3, 10} {
		add(goodput.BesideBatch, fmt.Sprint(multiple, " times, another key"), func(t *trial) { t.besideBatch(multiple, sender{key: "batch"}) })
		add(goodput.BesideBatch, fmt.Sprint(multiple, " times, flex"), func(t *trial) { t.besideBatch(multiple, sender{key: "chat", flex: true}) })
	}
	add(goodput.Tenants, "weights 1, 1 and 1", func(t *trial) { t.tenants(1, 1, 1) })
	add(goodput.Tenants, "weights 1, 2 and 4", func(t *trial) { t.tenants(1, 2, 4) })
	add(goodput.Kill, "half", (*trial).kill)
	return rows
}

// Run prints the figures of the rows that have ended, and fails if one misses its target.
func (q Queue) Run(ctx context.Context, w io.Writer) error {
	rows := q.rows()
	if len(rows) == 0 {
		return fmt.Errorf("%w: --only %q selects no row; use a part of a name such as \"batch, 3 times, flex\"", bench.ErrJob, q.Only)
	}
	results := make([]goodput.Figures, len(rows))
	err := bench.Run(ctx, func(all *bench.Scenario) {
		var next atomic.Int64
		lanes := min(q.Parallel, len(rows))
		all.Each(lanes, lanes, func(int) {
			engines := newSlowEngines(all, q)
			for i := int(next.Add(1)) - 1; i < len(rows); i = int(next.Add(1)) - 1 {
				q.Log.Info("measuring", "row", rows[i])
				engines.startMissing()
				all.Part(rows[i].String(), func(one *bench.Scenario) {
					t := &trial{Queue: q, row: rows[i], Scenario: one, engines: engines}
					t.play(t)
					results[i] = t.figures
				})
			}
		})
	})
	var figures goodput.Figures
	for _, f := range slices.Concat(results...) {
		figures = figures.With(f)
	}
	return errors.Join(err, figures.Print(w), figures.Check())
}

func (t *trial) record(p goodput.Policy, m goodput.Measure, value float64) {
	f := t.Figure
	f.Workload = t.engines.kind()
	m.Variant = f.Variant
	f.Measure = m
	f.Samples = []goodput.Sample{{Arm: goodput.Arm{Policy: p, Replicas: t.replicas}, Values: []float64{value}}}
	t.figures = append(t.figures, f)
	t.Log.Info("measured", "row", t.row, "policy", p, "measure", m.Name, "value", value)
}

func (t *trial) besideBatch(multiple int, batch sender) {
	batch.prompt = batchPrompt
	batch.output = batchOutput
	play := func(p goodput.Policy, binary string) (tokens float64) {
		scope, end := t.Scope()
		defer end()
		c := newClients(scope, t.startProxies(scope, binary), t.Seed)
		c.poisson(sender{key: "chat", prompt: chatPrompt, output: chatOutput, streamed: true}, chatsPerSecond)
		scope.Sleep(idleTime)
		began := time.Now()
		before := t.engines.generated()
		c.loop(batch, multiple*slowEngineCount*slowSlots)
		scope.Sleep(t.Window)
		tokens = (t.engines.generated() - before) / time.Since(began).Seconds()
		var idle, beside []float64
		for _, r := range c.requests() {
			bench.Check(r.err)
			switch {
			case !r.streamed:
			case r.sent.After(began):
				beside = append(beside, r.wait().Seconds())
			default:
				idle = append(idle, r.wait().Seconds())
			}
		}
		bench.Require(len(idle) > 0 && len(beside) > 0, bench.ErrJob, "no chat arrived; raise --window")
		t.record(p, goodput.ChatDelay, report.Median(beside)/report.Median(idle))
		t.record(p, goodput.Measure{Name: "chat's median first token, s"}, report.Median(beside))
		t.record(p, goodput.Measure{Name: "output tokens a second"}, tokens)
		return tokens
	}
	ours := play(goodput.Kvcluster, t.Kvcluster)
	if t.Baseline != "" {
		t.record(goodput.Kvcluster, goodput.Throughput, ours/play("baseline", t.Baseline))
	}
}

// tenants counts a request's engine time as its prefill, and its slot's share of each pass. The shares are counted
// over twice the window, because few requests end in one.
func (t *trial) tenants(weights ...float64) {
	var file strings.Builder
	senders := make([]sender, len(weights))
	for i, weight := range weights {
		senders[i] = sender{key: fmt.Sprint("key-of-tenant-", i), prompt: 2 * batchPrompt >> i, output: batchOutput / 4 << i}
		fmt.Fprintf(&file, "  tenant%d: {keys: [%s], weight: %g}\n", i, senders[i].key, weight)
	}
	var flags []string
	if slices.Min(weights) != slices.Max(weights) {
		path := filepath.Join(t.TempDir(), "tenants.yaml")
		bench.Check(os.WriteFile(path, []byte("tenants:\n"+file.String()), 0o600))
		flags = []string{"--tenants-file", path}
	}
	c := newClients(t.Scenario, t.startProxies(t.Scenario, t.Kvcluster, flags...), t.Seed)
	for i, s := range senders {
		c.loop(s, 4*slowEngineCount*slowSlots>>i)
	}
	t.Sleep(t.Window)
	began := time.Now()
	t.Sleep(2 * t.Window)
	used := map[string]float64{}
	total := 0.0
	for _, r := range c.requests() {
		bench.Check(r.err)
		if r.ended.After(began) {
			seconds := float64(r.prompt+r.output)/slowPrefillRate + float64(r.output)/slowDecodeRate/slowSlots
			used[r.key] += seconds
			total += seconds
		}
	}
	allWeights := 0.0
	for _, weight := range weights {
		allWeights += weight
	}
	largest := 0.0
	for i, s := range senders {
		largest = max(largest, math.Abs(used[s.key]/total*allWeights/weights[i]-1))
	}
	t.record(goodput.Kvcluster, goodput.ShareError, largest)
}

// kill leaves out a stream whose first token was on its way at the kill.
func (t *trial) kill() {
	c := newClients(t.Scenario, t.startProxies(t.Scenario, t.Kvcluster), t.Seed)
	for _, streamed := range []bool{false, true} {
		c.loop(sender{key: "batch", prompt: batchPrompt, output: batchOutput, streamed: streamed}, slowEngineCount*slowSlots)
	}
	t.Sleep(t.Window / 3)
	killed := time.Now()
	t.engines.killHalf()
	t.Sleep(settleTime)
	c.finish()
	var silent, completed float64
	for _, r := range c.requests() {
		hadOutput := !r.firstToken.IsZero() && (r.firstToken.Before(killed) || r.err != nil)
		if r.ended.Before(killed) || hadOutput {
			continue
		}
		silent++
		if r.err == nil {
			completed++
		} else {
			t.Log.Info("a request without output failed", "error", r.err)
		}
	}
	t.record(goodput.Kvcluster, goodput.Completed, completed/silent)
	t.record(goodput.Kvcluster, goodput.Measure{Name: "requests without output"}, silent)
}
