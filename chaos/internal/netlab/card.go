package netlab

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
)

// port returns the bridge's end of the host's card.
func (h Host) port() string { return fmt.Sprint("v", int(h)) }

// LimitCard limits each direction of the host's network card, behind a queue of 50 ms. Lowering a limit drops the
// queued packets.
func (h Host) LimitCard(bitsPerSecond float64) error {
	before, err := h.queue()
	if err == nil && 8*before.Options.Rate > bitsPerSecond {
		// A queued packet that exceeds the smaller bucket would block the card forever.
		err = h.changeQueues("delete", "root")
	}
	if err != nil {
		return err
	}
	// The bucket holds 20 ms, and at least two packets.
	limit := fmt.Sprintf("root tbf rate %.0fbit burst %.0f latency 50ms", bitsPerSecond, max(bitsPerSecond/8/50, 3200))
	if err := h.changeQueues("replace", limit); err != nil {
		return fmt.Errorf("%w; limited cards need iproute2 and the kernel module sch_tbf", err)
	}
	return nil
}

// RestoreCard ends LimitCard, and returns how often the limit delayed a packet to the host.
func (h Host) RestoreCard() (delays int, err error) {
	q, err := h.queue()
	return q.Overlimits, errors.Join(err, h.changeQueues("delete", "root"))
}

// queue is what tc reports of a card's limit.
type queue struct {
	Overlimits int
	Options    struct{ Rate float64 } // bytes per second; 0 = unlimited
}

// queue returns the limit of the traffic to the host.
func (h Host) queue() (queue, error) {
	var queues []queue
	listing, err := Hub.run("", "tc", "-json", "-statistics", "qdisc", "show", "dev", h.port(), "root")
	if err == nil {
		err = json.Unmarshal(listing, &queues)
	}
	if err != nil || len(queues) == 0 {
		return queue{}, err
	}
	return queues[0], nil
}

func (h Host) changeQueues(verb, queue string) error {
	_, in := Hub.run("", "tc", strings.Fields("qdisc "+verb+" dev "+h.port()+" "+queue)...)
	_, out := h.run("", "tc", strings.Fields("qdisc "+verb+" dev eth0 "+queue)...)
	return errors.Join(in, out)
}

// CardBytes returns the bytes that the host's card has received and sent.
func (h Host) CardBytes() (received, sent int, err error) {
	table, err := os.ReadFile("/proc/thread-self/net/dev")
	if err != nil {
		return 0, 0, err
	}
	_, row, _ := strings.Cut(string(table), " "+h.port()+":")
	var skip int
	if _, err := fmt.Sscan(row, &sent, &skip, &skip, &skip, &skip, &skip, &skip, &skip, &received); err != nil {
		return 0, 0, fmt.Errorf("read the counters of %s: %w", h.port(), err)
	}
	return received, sent, nil
}
