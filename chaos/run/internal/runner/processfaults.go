package runner

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

// kill ends nodes at the same moment with SIGKILL.
func (t *trial) kill(nodes ...*node) error {
	defer t.announce()
	for _, n := range nodes {
		_ = n.Signal(syscall.SIGSTOP) // so that none sees another exit; Kill reports a missing process
	}
	for _, n := range nodes {
		if !n.Kill() {
			return fmt.Errorf("%s had exited before the kill: see %s", n.name, n.log)
		}
	}
	t.observed("SIGKILL ended %d of %d processes", len(nodes), len(t.nodes))
	return nil
}

// killAndHold kills nodes and waits until the others report it.
func (t *trial) killAndHold(nodes ...*node) error {
	if err := t.kill(nodes...); err != nil {
		return err
	}
	return t.hold(3*time.Second, t.except(nodes...))
}

func killSome(n int) func(*trial) error {
	return func(t *trial) error {
		victims := t.victims(n)
		if err := t.killAndHold(victims...); err != nil {
			return err
		}
		return t.start(victims...)
	}
}

// state returns the process state from /proc, such as 'T' for stopped, or 0.
func (n *node) state() byte {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.PID()))
	if i := bytes.LastIndex(stat, []byte(") ")); i >= 0 && i+2 < len(stat) {
		return stat[i+2]
	}
	return 0
}

// stopped runs during while n is stopped, and reports whether /proc confirmed the stop.
func (n *node) stopped(during func() error) (confirmed bool, err error) {
	if err := n.Signal(syscall.SIGSTOP); err != nil {
		return false, fmt.Errorf("stop %s: %w", n.name, err)
	}
	err = during()
	return n.state() == 'T', errors.Join(err, n.Signal(syscall.SIGCONT))
}

func (t *trial) pauseDuring(n *node, during func() error) error {
	began := time.Now()
	confirmed, err := n.stopped(during)
	if confirmed {
		t.observed("in state T after %.1f s", time.Since(began).Seconds())
	}
	return err
}

func pause(t *trial) error {
	n := t.victims(1)[0]
	return t.pauseDuring(n, func() error { return t.hold(t.between(3*time.Second, pastNodeBounds), t.except(n)) })
}

// pauseBriefly resumes the node before or around the time that its peers detect the pause.
func pauseBriefly(t *trial) error {
	return t.pauseDuring(t.victims(1)[0], func() error { return transport.Sleep(t.ctx, t.between(200*time.Millisecond, 2*time.Second)) })
}

// starve lets a node run for 5 ms at a time, like a CPU quota. Unlike a cgroup, it leaves nothing behind.
func starve(t *trial) error {
	const slice = 5 * time.Millisecond
	n, wait := t.victims(1)[0], t.between(100*time.Millisecond, 400*time.Millisecond)
	throttled := 0
	for began := time.Now(); time.Since(began) < pastNodeBounds; time.Sleep(slice) {
		confirmed, err := n.stopped(func() error { return transport.Sleep(t.ctx, wait) })
		if err != nil {
			return err
		}
		if confirmed {
			throttled++
		}
	}
	if throttled > 0 {
		t.observed("throttled %d times, to %v in every %v", throttled, slice, (wait + slice).Round(time.Millisecond))
	}
	return nil
}

func restartEngine(t *trial) (err error) {
	workers := t.traffic.Workers()
	worker := workers[t.rng.IntN(len(workers))]
	t.record.Targets = []string{worker}
	t.record.Evidence, err = t.traffic.RestartEngine(t.ctx, worker, t.between(0, 3*time.Second))
	return err
}

// rollingRestart follows the maintenance procedure of docs/operating.md. Each node stays down for
// 1 to 10 s, so its peers back off and open their links to it seconds after it has rejoined.
func rollingRestart(t *trial) error {
	// A returning node first reports the slots that it purged. Until its links open, that unanswered
	// command would hold back its part in a handover.
	t.traffic.SuspendRegistrations()
	return t.restartEach(downtimes(t.rng, len(t.nodes)), t.startSlowly)
}

// restartAtOnce starts each node as soon as it has exited.
func restartAtOnce(t *trial) error {
	return t.restartEach(make([]time.Duration, len(t.nodes)), func(n *node) error { return t.start(n) })
}

// loadTime exceeds the leader's rebalancing interval of 2 s, so a rebalancing is due when the node rejoins.
const loadTime = 2800 * time.Millisecond

// startSlowly starts a node whose snapshot takes as long to load as a large one. A file lease blocks the open.
func (t *trial) startSlowly(n *node) error {
	f, err := os.Open(n.snapshotFile())
	if err != nil {
		return err
	}
	defer f.Close() // ends the lease
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return fmt.Errorf("take a lease on %s: %w; set the sysctl fs.leases-enable to 1", f.Name(), err)
	}
	return errors.Join(t.start(n), transport.Sleep(t.ctx, loadTime))
}

// downtimes draws one time from each of n ranges between 1 and 10 s, in random order. The ranges
// grow geometrically, like the reconnection back-off.
func downtimes(rng *rand.Rand, n int) (out []time.Duration) {
	for _, i := range rng.Perm(n) {
		seconds := math.Pow(10, (float64(i)+rng.Float64())/float64(n))
		out = append(out, time.Duration(seconds*float64(time.Second)).Round(time.Millisecond))
	}
	return out
}

func (t *trial) restartEach(down []time.Duration, start func(*node) error) error {
	for i, n := range t.target(t.pick(len(t.nodes), t.nodes)...) {
		if err := t.restart(n, down[i], start); err != nil {
			return err
		}
	}
	t.observed("%d processes exited with 0, and their successors started %v later and became ready", len(t.nodes), down)
	return nil
}

// restart stops a node with SIGTERM, starts it after the given downtime, and waits until it is ready.
func (t *trial) restart(n *node, down time.Duration, start func(*node) error) error {
	if err := errors.Join(n.Signal(syscall.SIGTERM), n.Wait(stepLimit)); err != nil {
		return fmt.Errorf("terminate %s: %w", n.name, err)
	}
	t.announce()
	if err := transport.Sleep(t.ctx, down); err != nil {
		return err
	}
	return errors.Join(start(n), n.awaitReady(t.ctx))
}
