package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// dynamoMain starts Dynamo's indexer without telemetry and with the kernel's default timer slack
// (prctl 29), instead of the one that it would inherit from this program.
const dynamoMain = `import ctypes, os, runpy
ctypes.CDLL(None).prctl(29, 50000, 0, 0, 0)
os.environ.update(OTEL_EXPORT_ENABLED="0", OTEL_SDK_DISABLED="true", HF_HUB_OFFLINE="1")
runpy.run_module("dynamo.indexer", run_name="__main__")`

// peerArm is an indexer with default settings, and the engines that it subscribes to.
type peerArm struct {
	nodes   []*benchNode
	engines *engineSockets
	next    []uint64 // sequence number of each engine
	// relaunch starts the last process again, after it was removed from nodes.
	relaunch func(context.Context) error
	marks    uint32 // marker blocks so far
}

// start starts an arm and registers the engines of a tape with it.
func (b *peerBench) start(ctx context.Context, arm string, tape *engineTape) (a *peerArm, err error) {
	a = &peerArm{next: make([]uint64, len(tape.engines))}
	defer func(a *peerArm) {
		if err != nil {
			a.stop()
		}
	}(a)
	dir, err := os.MkdirTemp(b.dir, arm)
	if err != nil {
		return nil, err
	}
	if arm == armDynamo {
		err = a.launchDynamo(ctx, []string{b.Python}, dir)
	} else {
		err = a.launchOurs(ctx, b.command(arm), dir, map[string]int{armOne: 1, armRelease: 1, armThree: 3}[arm])
	}
	if err != nil {
		return nil, err
	}
	if a.engines, err = tape.open(); err != nil {
		return nil, err
	}
	if err := register(ctx, a.nodes, a.engines); err != nil {
		return nil, err
	}
	// Dynamo does not say when it has connected, and a batch before that would be replayed.
	return a, sleepFor(ctx, time.Second)
}

func (a *peerArm) launchOurs(ctx context.Context, command []string, dir string, n int) error {
	l := &rig.Launcher{Command: command, Dir: dir}
	for i := range n {
		a.relaunch = func(ctx context.Context) error {
			b, err := startNode(ctx, l, i, 30*time.Second)
			if err != nil {
				return err
			}
			return a.add(ctx, b, "/ready")
		}
		if err := a.relaunch(ctx); err != nil {
			return err
		}
	}
	return await(ctx, clusterReady, func() error { return balanced(ctx, a.nodes, min(n, 2)) })
}

func (a *peerArm) launchDynamo(ctx context.Context, python []string, dir string) error {
	at, err := rig.FreeAddresses(1)
	if err != nil {
		return err
	}
	_, port, _ := net.SplitHostPort(at[0])
	p, err := (&rig.Launcher{Command: python, Dir: dir}).Run(armDynamo, "-c", dynamoMain, "--port", port)
	if err != nil {
		return err
	}
	b, err := newBenchNode(p, "http://"+at[0], 30*time.Second)
	if err != nil {
		return err
	}
	return a.add(ctx, b, "/health")
}

// add adds a process to the arm, and waits for its probe.
func (a *peerArm) add(ctx context.Context, b *benchNode, probe string) error {
	a.nodes = append(a.nodes, b)
	return await(ctx, drain, func() error {
		if err := b.alive(); err != nil {
			return final{err}
		}
		return b.http.Get(ctx, probe, nil, new([]byte))
	})
}

func (a *peerArm) stop() {
	rig.StopAll(a.nodes)
	if a.engines != nil {
		_ = a.engines.close() // the figures are taken
	}
}

// play publishes the whole tape, at most rate block operations per second if that is not 0, and
// waits until all of it is visible.
func (a *peerArm) play(ctx context.Context, rate float64) error {
	tape := a.engines.tape
	if err := a.engines.play(ctx, rate, tape.batches); err != nil {
		return err
	}
	for i := range tape.batches {
		a.next[tape.batches[i].engine] = tape.batches[i].seq + 1
	}
	last := a.newMarker()
	for i := range tape.engines {
		if err := a.publish(i, last); err != nil {
			return err
		}
	}
	return a.awaitHolders(ctx, last)
}

// awaitHolders waits until every worker is credited for a marker.
func (a *peerArm) awaitHolders(ctx context.Context, marker []uint32) error {
	tape := a.engines.tape
	return await(ctx, clusterReady, func() error {
		n, err := a.holders(ctx, 0, marker)
		if err == nil && n != len(tape.engines) {
			err = fmt.Errorf("%w: %d of %d workers have their last block", ErrCluster, n, len(tape.engines))
		}
		return errors.Join(err, a.nodes[0].alive())
	})
}

// newMarker returns the tokens of a block that no trace has.
func (a *peerArm) newMarker() []uint32 {
	a.marks++
	return slices.Repeat([]uint32{1<<30 + a.marks}, a.engines.tape.engines[0].BlockSize)
}

// publish has an engine store a marker as a first block.
func (a *peerArm) publish(worker int, marker []uint32) error {
	return a.send(worker, storedEvent([]uint64{uint64(marker[0])}, nil, marker))
}

func (a *peerArm) send(worker int, e encode.Event) error {
	a.next[worker]++
	return a.engines.publishers[worker].Publish("", a.next[worker]-1, vllmBatch(e))
}

// holders asks a node how many workers hold all of a prompt. A partial answer counts as none.
func (a *peerArm) holders(ctx context.Context, node int, tokens []uint32) (n int, err error) {
	var answer struct {
		Partial   bool
		Instances map[string]struct {
			Matched int `json:"longest_matched"`
		}
	}
	err = a.nodes[node%len(a.nodes)].http.Post(ctx, "/query", map[string]any{"model_name": clusterModel, "token_ids": tokens}, &answer)
	for _, score := range answer.Instances {
		if score.Matched == len(tokens) && !answer.Partial {
			n++
		}
	}
	return n, err
}

// cpu returns the CPU time of all processes so far.
func (a *peerArm) cpu() (time.Duration, error) {
	each, err := cpuOf(a.nodes)
	_, sum := cpuSince(each, make([]nodeCPU, len(each)))
	return sum.process, err
}

// cpuOf returns the CPU time that the arm uses during fn.
func (a *peerArm) cpuOf(fn func() error) (time.Duration, error) {
	before, err := a.cpu()
	if err != nil {
		return 0, err
	}
	if err := fn(); err != nil {
		return 0, err
	}
	after, err := a.cpu()
	return after - before, err
}

// anonymousRSS returns the anonymous resident bytes of the first process.
func (a *peerArm) anonymousRSS() (float64, error) {
	return a.nodes[0].memory("RssAnon"), a.nodes[0].alive()
}

// peakRSS returns the most resident bytes that any of the processes has had.
func (a *peerArm) peakRSS() (peak float64) {
	for _, n := range a.nodes {
		peak = max(peak, n.memory("VmHWM"))
	}
	return peak
}

// memory returns a field of the process's status in bytes, or 0 if it has ended.
func (b *benchNode) memory(field string) float64 {
	kb, _ := strconv.ParseFloat(strings.TrimSuffix(procField(fmt.Sprintf("/proc/%d/status", b.PID()), field), " kB"), 64)
	return kb * 1024
}
