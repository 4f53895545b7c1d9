package runner

import (
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// usageWindow is how long a node's use of a resource is measured before it is limited.
	usageWindow = 2 * time.Second
	// pastImpairedBound outlasts the staleness bound of an impaired node.
	pastImpairedBound = 12 * time.Second
)

// shortage measures the growth per second of a counter, and draws a limit of 40 to 80 % of it.
func (t *trial) shortage(read func() (float64, error)) (float64, error) {
	before, err := read()
	began := time.Now()
	if err := errors.Join(err, transport.Sleep(t.ctx, usageWindow)); err != nil {
		return 0, err
	}
	after, err := read()
	if err == nil && after <= before {
		err = errors.New("the node is idle, so no limit can affect it; see its log")
	}
	return (after - before) / time.Since(began).Seconds() * (0.4 + 0.4*t.rng.Float64()), err
}

// whileImpaired injects a fault that stays until the other nodes have recovered, which must take no longer than documented.
// Nearly every node has a spare worker, which would extend that time if it could not fail over.
func (t *trial) whileImpaired(n *node, inject func() error) error {
	end := t.traffic.GiveSparesReplay(t.ctx)
	defer end()
	began := t.traffic.Now()
	if err := inject(); err != nil {
		return err
	}
	return t.traffic.AwaitRecoveryBeside(t.ctx, n.name, began, pastImpairedBound)
}

// slowCard gives a node less bandwidth than it uses.
func slowCard(t *trial) error {
	n := t.victims(1)[0]
	host := n.host
	bits, err := t.shortage(func() (float64, error) {
		received, _, err := host.CardBytes()
		return 8 * float64(received), err
	})
	if err != nil {
		return err
	}
	err = t.whileImpaired(n, func() error { return host.LimitCard(bits) })
	delays, restoreErr := host.RestoreCard()
	if delays > 0 {
		t.observed("a card of %.0f kbit/s delayed packets %d times", bits/1000, delays)
	}
	return errors.Join(err, restoreErr)
}

// shareCPU gives a node less CPU time than it uses.
func shareCPU(t *trial) error {
	n := t.victims(1)[0]
	share, err := t.shortage(func() (float64, error) {
		used, err := n.CPU()
		return used.Seconds(), err
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(t.ctx)
	stops := make(chan int)
	err = t.whileImpaired(n, func() error {
		go func() { stops <- n.Throttle(ctx, share) }()
		return nil
	})
	cancel()
	if count := <-stops; count > 0 {
		t.observed("a share of %.3f cores stopped it %d times", share, count)
	}
	return errors.Join(err, n.Failure())
}

// hangDisk keeps a node's writes from returning while Raft commits.
func hangDisk(t *trial) error {
	n, resume := t.victims(1)[0], func() int { return 0 }
	err := t.whileImpaired(n, func() error {
		end, err := n.HangDisk()
		if err != nil {
			return err
		}
		resume = end
		return t.commitEntries(t.except(n)[0])
	})
	if resume() > 0 {
		t.observed("its fsync did not return")
	}
	return err
}
