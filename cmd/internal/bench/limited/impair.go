package limited

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

// LimitCardOf changes the card of node i.
func (c *Cluster) LimitCardOf(i int, mbit float64) error {
	return c.nodes[i].host.LimitCard(mbit * 1e6)
}

// LimitCPUOf holds node i to a share of one core; 0 = unlimited.
func (c *Cluster) LimitCPUOf(i int, share float64) {
	c.throttle(c.nodes[i], share, (*rig.Process).Starve)
}

// Freeze stops node i for a time, as a stall of its machine does.
func (c *Cluster) Freeze(i int, d time.Duration) error {
	process := c.nodes[i].process
	if err := process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(d)
	return process.Signal(syscall.SIGCONT)
}

// HangDisk keeps the writes of node i from returning. It needs Config.Disks.
func (c *Cluster) HangDisk(i int) (resume func() (held int), err error) {
	return c.nodes[i].process.HangDisk()
}

// FollowReadiness makes the clients avoid a node while its readiness probe fails, as a load balancer does.
func (c *Cluster) FollowReadiness() {
	for _, n := range c.running() {
		c.background(func(ctx context.Context) {
			for ; ctx.Err() == nil; transport.Sleep(ctx, time.Second) {
				_, err := n.fetch(ctx, n.url("ready"), time.Second)
				c.mu.Lock()
				n.observed.avoided = err != nil
				c.mu.Unlock()
			}
		})
	}
}

// Leave asks another node to let node i leave. Its exit is then no failure.
func (c *Cluster) Leave(i int) error {
	n, at := c.nodes[i], c.nodes[(i+1)%len(c.nodes)]
	c.mu.Lock()
	n.leaving = true
	c.mu.Unlock()
	return at.queries.Post(c.ctx, "/members/"+n.name+"/leave", nil, nil)
}

// RegisterSpare registers and unregisters a worker of another model at node i, and retries for at most limit. It does
// not wait; result does.
func (c *Cluster) RegisterSpare(i int, limit time.Duration) (result func() (time.Duration, error)) {
	var r client.Registration
	c.WithFleet(func(f *pacedfleet.Fleet) { r = f.Registration(0) })
	r.Instance, r.Model = "spare", "spare"
	began, done := time.Now(), make(chan error, 1)
	var took time.Duration
	go func() {
		err := fmt.Errorf("no attempt in %v", limit)
		for ; err != nil && time.Since(began) < limit; time.Sleep(100 * time.Millisecond) {
			_, err = c.nodes[i].queries.Register(c.ctx, r)
		}
		if took = time.Since(began); err == nil {
			err = c.nodes[i].queries.Post(c.ctx, "/unregister", map[string]any{"instance_id": r.Instance, "model_name": r.Model}, nil)
		}
		done <- err
	}()
	return func() (time.Duration, error) {
		err := <-done
		return took, err
	}
}
