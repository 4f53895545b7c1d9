package compare

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// dynamoMain starts Dynamo's indexer without telemetry and with the kernel's default timer slack
// (prctl 29), instead of the one that it would inherit from this program.
const dynamoMain = `import ctypes, os, runpy
ctypes.CDLL(None).prctl(29, 50000, 0, 0, 0)
os.environ.update(OTEL_EXPORT_ENABLED="0", OTEL_SDK_DISABLED="true", HF_HUB_OFFLINE="1")
runpy.run_module("dynamo.indexer", run_name="__main__")`

// Arm is an indexer with default settings, and the engines that it subscribes to.
type Arm struct {
	Nodes   []*harness.Node
	engines *workload.Sockets
	next    []uint64 // sequence number of each engine
	// Relaunch starts the last process again, after it was removed from Nodes.
	Relaunch func(context.Context) error
	marks    uint32 // marker blocks so far
}

// Start starts an arm and registers the engines of a tape with it.
func (b *Bench) Start(ctx context.Context, arm string, tape *workload.Tape) (a *Arm, err error) {
	a = &Arm{next: make([]uint64, len(tape.Engines))}
	defer func(a *Arm) {
		if err != nil {
			a.Stop()
		}
	}(a)
	dir, err := os.MkdirTemp(b.Dir, arm)
	if err != nil {
		return nil, err
	}
	if arm == ArmDynamo {
		err = a.launchDynamo(ctx, []string{b.Python}, dir)
	} else {
		err = a.launchOurs(ctx, b.Command(arm), dir, map[string]int{ArmOne: 1, ArmRelease: 1, ArmThree: 3}[arm])
	}
	if err != nil {
		return nil, err
	}
	if a.engines, err = tape.Open(); err != nil {
		return nil, err
	}
	if err := harness.Register(ctx, a.Nodes, a.engines); err != nil {
		return nil, err
	}
	// Dynamo does not report when it has connected, and it would request a replay of any earlier
	// batch.
	return a, transport.Sleep(ctx, time.Second)
}

func (a *Arm) launchOurs(ctx context.Context, command []string, dir string, n int) error {
	l := &rig.Launcher{Command: command, Dir: dir}
	for i := range n {
		a.Relaunch = func(ctx context.Context) error {
			b, err := harness.StartNode(ctx, l, i, 30*time.Second)
			if err != nil {
				return err
			}
			return a.add(ctx, b, "/ready")
		}
		if err := a.Relaunch(ctx); err != nil {
			return err
		}
	}
	return bench.Await(ctx, harness.ReadyTimeout, func() error { return harness.Balanced(ctx, a.Nodes, min(n, 2)) })
}

func (a *Arm) launchDynamo(ctx context.Context, python []string, dir string) error {
	at, err := rig.FreeAddresses(1)
	if err != nil {
		return err
	}
	_, port, _ := net.SplitHostPort(at[0])
	p, err := (&rig.Launcher{Command: python, Dir: dir}).Run(ArmDynamo, "-c", dynamoMain, "--port", port)
	if err != nil {
		return err
	}
	b, err := harness.NewNode(p, "http://"+at[0], 30*time.Second)
	if err != nil {
		return err
	}
	return a.add(ctx, b, "/health")
}

// add adds a process to the arm, and waits for its probe.
func (a *Arm) add(ctx context.Context, b *harness.Node, probe string) error {
	a.Nodes = append(a.Nodes, b)
	return bench.Await(ctx, harness.DrainTimeout, func() error {
		if err := b.Alive(); err != nil {
			return bench.Final(err)
		}
		return b.HTTP.Get(ctx, probe, nil, new([]byte))
	})
}

// Stop stops the processes and closes the engines.
func (a *Arm) Stop() {
	rig.StopAll(a.Nodes)
	if a.engines != nil {
		_ = a.engines.Close() // the measurement is over
	}
}

// Play publishes the whole tape, at most rate block operations per second if that is not 0, and
// waits until all of it is visible.
func (a *Arm) Play(ctx context.Context, rate float64) error {
	tape := a.engines.Tape
	if err := a.engines.Play(ctx, rate, tape.Batches); err != nil {
		return err
	}
	for i := range tape.Batches {
		a.next[tape.Batches[i].Engine] = tape.Batches[i].Seq + 1
	}
	last := a.NewMarker()
	for i := range tape.Engines {
		if err := a.Publish(i, last); err != nil {
			return err
		}
	}
	return a.AwaitHolders(ctx, last)
}

// AwaitHolders waits until every worker is credited for a marker.
func (a *Arm) AwaitHolders(ctx context.Context, marker []uint32) error {
	tape := a.engines.Tape
	return bench.Await(ctx, harness.ReadyTimeout, func() error {
		n, err := a.Holders(ctx, 0, marker)
		if err == nil && n != len(tape.Engines) {
			err = fmt.Errorf("%w: %d of %d workers have their last block", bench.ErrCluster, n, len(tape.Engines))
		}
		return errors.Join(err, a.Nodes[0].Alive())
	})
}

// NewMarker returns the tokens of a block that no trace has.
func (a *Arm) NewMarker() []uint32 {
	a.marks++
	return slices.Repeat([]uint32{1<<30 + a.marks}, a.engines.Tape.Engines[0].BlockSize)
}

// Publish makes an engine store a marker as a first block.
func (a *Arm) Publish(worker int, marker []uint32) error {
	return a.Send(worker, workload.StoredEvent([]uint64{uint64(marker[0])}, nil, marker))
}

// Send publishes an event as a worker's next batch.
func (a *Arm) Send(worker int, e encode.Event) error {
	a.next[worker]++
	return a.engines.Publishers[worker].Publish("", a.next[worker]-1, workload.VllmBatch(e))
}

// Holders returns how many workers a node credits with the whole prompt. A partial response counts as
// none.
func (a *Arm) Holders(ctx context.Context, node int, tokens []uint32) (n int, err error) {
	var response struct {
		Partial   bool
		Instances map[string]struct {
			Matched int `json:"longest_matched"`
		}
	}
	err = a.Nodes[node%len(a.Nodes)].HTTP.Post(ctx, "/query", map[string]any{"model_name": workload.Model, "token_ids": tokens}, &response)
	for _, score := range response.Instances {
		if score.Matched == len(tokens) && !response.Partial {
			n++
		}
	}
	return n, err
}

// CPUOf returns the CPU time that the arm uses during fn.
func (a *Arm) CPUOf(fn func() error) (time.Duration, error) {
	used, err := harness.UsageOf(a.Nodes, fn)
	return used.CPU, err
}

// AnonymousRSS returns the anonymous resident bytes of the first process.
func (a *Arm) AnonymousRSS() (float64, error) {
	return a.Nodes[0].Memory("RssAnon"), a.Nodes[0].Alive()
}

// PeakRSS returns the largest peak resident size of any one process, in bytes.
func (a *Arm) PeakRSS() (peak float64) {
	for _, n := range a.Nodes {
		peak = max(peak, n.Memory("VmHWM"))
	}
	return peak
}
