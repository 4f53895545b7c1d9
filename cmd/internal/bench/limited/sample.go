package limited

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/transport"
)

// counters are the totals from which a sample's rates follow.
type counters struct {
	at        time.Time
	cpu       time.Duration // of this process and the proxy
	published pacedfleet.Totals
	replays   pacedfleet.Replays
	nodes     []nodeCounters
	stolen    float64 // CPU seconds of the whole machine
}

type nodeCounters struct {
	received, sent int
	cpu            time.Duration
	peakKiB        float64
}

func (c *Cluster) count() (counters, error) {
	var own unix.Timespec
	errs := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &own)
	now := counters{cpu: time.Duration(own.Nano()), nodes: make([]nodeCounters, len(c.nodes))}
	c.WithFleet(func(f *pacedfleet.Fleet) { now.at, now.published, now.replays = time.Now(), f.Published(), f.Replays() })
	for i, n := range c.nodes {
		errs = errors.Join(errs, n.count(&now.nodes[i]))
	}
	if c.proxy != nil {
		cpu, err := c.proxy.CPU()
		now.cpu += cpu
		errs = errors.Join(errs, err)
	}
	var err error
	now.stolen, err = stolenSeconds()
	return now, errors.Join(errs, err)
}

// stolenSeconds returns the CPU time that a hypervisor has withheld from this machine.
func stolenSeconds() (float64, error) {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}
	stat, err := fs.Stat()
	return stat.CPUTotal.Steal, err
}

func (n *node) count(to *nodeCounters) (err error) {
	if to.received, to.sent, err = n.host.CardBytes(); err != nil || n.process == nil || n.leaving {
		return err
	}
	if to.cpu, err = n.process.CPU(); err != nil {
		return err
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.process.PID()))
	if err == nil {
		to.peakKiB, err = numberAfter(status, "VmHWM:")
	}
	return err
}

// Note records an event at the start of the next sample, and returns that sample's index in the timeline.
func (c *Cluster) Note(format string, args ...any) int {
	text := fmt.Sprintf(format, args...)
	c.events = append(c.events, text)
	fmt.Fprintf(c.out, "== %s %s\n", time.Now().Format(time.TimeOnly), text)
	return len(c.Timeline)
}

// Run adds one sample per second to the timeline.
func (c *Cluster) Run(seconds int) error {
	for range seconds {
		transport.Sleep(c.ctx, time.Until(c.counted.at.Add(time.Second)))
		now, err := c.count()
		if err := errors.Join(c.failure(), err); err != nil {
			return err
		}
		s := c.sample(c.counted, now)
		if len(c.Timeline) == 0 {
			fmt.Fprintln(c.out, heading(len(c.nodes)))
		}
		fmt.Fprintln(c.out, s)
		c.Timeline, c.counted, c.events = append(c.Timeline, s), now, nil
	}
	return nil
}

func (c *Cluster) sample(before, now counters) Sample {
	seconds := now.at.Sub(before.at).Seconds()
	mbit := func(bytes int) float64 { return float64(bytes) * 8e-6 / seconds }
	s := Sample{
		Event: strings.Join(c.events, "; "), Mbit: mbit(now.published.Bytes - before.published.Bytes), Replays: now.replays,
		Operations: float64(now.published.Operations-before.published.Operations) / seconds, FleetCores: (now.cpu - before.cpu).Seconds() / seconds,
		StolenCores: (now.stolen - before.stolen) / seconds,
	}
	if len(c.Timeline) > 0 {
		s.From = c.Timeline.Last().To
	}
	s.To = s.From + seconds

	t := c.traffic
	t.mu.Lock()
	s.Demand = t.demand
	t.demand = Demand{}
	s.IntendedMbit = t.load.Mbit
	s.Scores, s.Stall, t.scores, t.stall = t.scores, t.stall, Scores{}, 0
	t.mu.Unlock()

	c.mu.Lock()
	defer c.mu.Unlock()
	for i, n := range c.nodes {
		a, b := before.nodes[i], now.nodes[i]
		s.Nodes = append(s.Nodes, NodeSample{
			MbitIn: mbit(b.received - a.received), MbitOut: mbit(b.sent - a.sent), Cores: max(0, b.cpu-a.cpu).Seconds() / seconds,
			PeakMiB: b.peakKiB / 1024, Streams: n.observed.streams, Accused: n.observed.accused && !n.leaving, Quarantined: n.observed.quarantined,
		})
		n.observed.accused = false
	}
	return s
}
