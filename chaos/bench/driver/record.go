package driver

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

// counters are the totals from which a sample's rates follow.
type counters struct {
	at        time.Time
	cpu       time.Duration // of this process and the proxy
	published pacedfleet.Totals
	replays   pacedfleet.Replays
	nodes     map[int]nodeCounters
	stolen    float64 // CPU seconds that a hypervisor has withheld from this machine
}

type nodeCounters struct {
	received, sent int
	cpu            time.Duration
	peak           float64
	leaving        bool
}

func (t *Traffic) count() counters {
	now := counters{cpu: meter.ProcessCPU(), nodes: map[int]nodeCounters{}}
	t.WithFleet(func(f *pacedfleet.Fleet) { now.at, now.published, now.replays = time.Now(), f.Published(), f.Replays() })
	for i := 0; t.Limits != nil && i < t.Limits.Hosts; i++ {
		received, sent, err := hostOf(i).CardBytes()
		bench.Check(err)
		now.nodes[i] = nodeCounters{received: received, sent: sent}
	}
	for _, n := range t.Nodes() {
		counted := now.nodes[n.Index]
		counted.leaving = n.Leaving()
		if n.Process != nil && !counted.leaving {
			counted.cpu, counted.peak = bench.Must(n.CPU()), n.Memory("VmHWM")
		}
		now.nodes[n.Index] = counted
	}
	if t.proxy != nil {
		now.cpu += bench.Must(t.proxy.CPU())
	}
	now.stolen = bench.Must(bench.Must(procfs.NewDefaultFS()).Stat()).CPUTotal.Steal
	return now
}

// Note records an event at the start of the next sample, and returns that sample's index in the timeline.
func (t *Traffic) Note(format string, args ...any) int {
	text := fmt.Sprintf(format, args...)
	t.events = append(t.events, text)
	fmt.Fprintf(t.out, "== %s %s\n", time.Now().Format(time.TimeOnly), text)
	return len(t.Timeline)
}

// Run adds one sample per second to the timeline, and returns them. The timeline begins with the first call.
func (t *Traffic) Run(seconds int) Timeline {
	from := len(t.Timeline)
	if from == 0 {
		t.counted = t.count()
		fmt.Fprintln(t.out, heading(len(t.Names())))
	}
	for range seconds {
		t.Sleep(time.Until(t.counted.at.Add(time.Second)))
		t.CheckRunning()
		now := t.count()
		t.Timeline = append(t.Timeline, t.sample(t.counted, now))
		t.counted, t.events = now, nil
		fmt.Fprintln(t.out, t.Timeline.Last())
	}
	return t.Timeline[from:]
}

// Until adds samples until done reports true for them, or they span limit seconds.
func (t *Traffic) Until(limit int, done func(phase Timeline) bool) (phase Timeline, ok bool) {
	for from := len(t.Timeline); !ok && phase.Seconds() < float64(limit); ok = done(phase) {
		t.Run(1)
		phase = t.Timeline[from:]
	}
	return phase, ok
}

// RunToRest adds samples until steady reports true for them and the cluster has settled. It fails after limit seconds.
func (t *Traffic) RunToRest(limit int, steady func(phase Timeline) bool) {
	from := len(t.Timeline)
	t.AwaitRestBy(Rest{
		Limit: time.Duration(limit) * time.Second,
		Activity: func() error {
			t.Run(1)
			if !steady(t.Timeline[from:]) {
				return errors.New("responses are incomplete, or streams move")
			}
			return nil
		},
		Quiet:   func() time.Duration { return 0 }, // steady covers several samples
		Confirm: t.Settled,
	})
}

func (t *Traffic) allReady() error {
	if ready, all := len(t.ready()), len(t.Nodes()); ready < all {
		return fmt.Errorf("%d of %d nodes are ready", ready, all)
	}
	return nil
}

// Settled returns nil if every node is ready and owns replicas, and no replica is moving. In a local cluster,
// a system prompt's partition, which holds all its blocks, must also be striped.
func (t *Traffic) Settled() error {
	if err := t.allReady(); err != nil {
		return err
	}
	shards, err := t.shardsAt(t.Pick(0))
	needsStripes := !t.given && !t.Shape.OwnFirstBlocks && len(t.Nodes()) > t.Replicas
	if err == nil && needsStripes && !slices.ContainsFunc(shards.Partitions, api.Partition.Striped) {
		return errors.New("the system prompt's partition is not striped yet")
	}
	return err
}

// Stop shuts node i down as an orchestrator does: clients avoid it, and it then gets SIGTERM. The timeline continues
// until it has exited.
func (t *Traffic) Stop(i int) {
	n := t.Node(i)
	n.leaving.Store(true)
	t.update(i, func(o *observed) { o.avoided = true })
	t.Run(1)
	bench.Check(n.Signal(syscall.SIGTERM))
	_, exited := t.Until(int(t.Timeout.Seconds()), func(Timeline) bool { return !n.Running() })
	bench.Require(exited, bench.ErrCluster, "%s still runs %v after SIGTERM", n.Name, t.Timeout)
	t.Retire(i)
}

func (t *Traffic) sample(before, now counters) Sample {
	t.mu.Lock()
	s := t.next
	t.next = Sample{}
	s.IntendedMbit = t.load.Mbit
	t.mu.Unlock()

	seconds := now.at.Sub(before.at).Seconds()
	mbit := func(bytes int) float64 { return float64(bytes) * 8e-6 / seconds }
	s.Event = strings.Join(t.events, "; ")
	s.From = t.Timeline.Seconds()
	s.To = s.From + seconds
	s.Mbit = mbit(now.published.Bytes - before.published.Bytes)
	s.Operations = float64(now.published.Operations-before.published.Operations) / seconds
	s.Batches = now.published.Batches - before.published.Batches
	s.Replays = now.replays
	s.FleetCores = (now.cpu - before.cpu).Seconds() / seconds
	s.StolenCores = (now.stolen - before.stolen) / seconds
	for i := range t.Names() {
		a, b := before.nodes[i], now.nodes[i]
		t.update(i, func(o *observed) {
			s.Nodes = append(s.Nodes, NodeSample{
				Name: o.name, MbitIn: mbit(b.received - a.received), MbitOut: mbit(b.sent - a.sent), Cores: max(0, b.cpu-a.cpu).Seconds() / seconds,
				PeakMiB: b.peak / (1 << 20), Streams: o.streams, Accused: o.accused && !b.leaving, Quarantined: o.quarantined, Load: o.load,
			})
			o.accused = false
		})
	}
	return s
}

// Streams describes the fleet's streams as the cluster reports them.
type Streams struct {
	Nodes []int // the index of each worker's ingest node, or -1
	// Applied and Published count batches since the start.
	Applied, Published int
}

// Streams asks the first node. It ignores the workers of other models.
func (t *Traffic) Streams() (Streams, error) {
	workers, err := Get[[]api.Worker](t, t.Pick(0), "workers")
	s, names := Streams{Nodes: slices.Repeat([]int{-1}, t.Shape.Workers)}, t.Names()
	for _, w := range workers {
		if w.Model != t.Shape.Model {
			continue
		}
		worker, ok := t.Shape.WorkerOf(w.Instance)
		if !ok {
			return s, fmt.Errorf("/workers lists %q, which was never registered", w.Instance)
		}
		l := w.Listeners["0"]
		s.Nodes[worker] = slices.Index(names, l.Reader)
		if sequence := l.Stats().Sequence; sequence != nil {
			s.Applied += int(*sequence) + 1
		}
	}
	t.WithFleet(func(f *pacedfleet.Fleet) { s.Published = f.Published().Batches })
	return s, err
}
