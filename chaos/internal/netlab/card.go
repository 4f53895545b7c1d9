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

// LimitCard limits each direction of the host's network card, behind a queue of 50 ms.
func (h Host) LimitCard(bitsPerSecond float64) error {
	// The bucket holds 20 ms, and at least two packets.
	limit := fmt.Sprintf("root tbf rate %.0fbit burst %.0f latency 50ms", bitsPerSecond, max(bitsPerSecond/8/50, 3200))
	if err := h.changeQueues("replace", limit); err != nil {
		return fmt.Errorf("%w; limited cards need iproute2 and the kernel module sch_tbf", err)
	}
	return nil
}

// RestoreCard ends LimitCard, and returns how often the limit delayed a packet to the host.
func (h Host) RestoreCard() (delays int, err error) {
	var queues []struct{ Overlimits int }
	listing, err := Hub.run("", "tc", "-json", "-statistics", "qdisc", "show", "dev", h.port())
	if err == nil {
		err = json.Unmarshal(listing, &queues)
	}
	for _, q := range queues {
		delays += q.Overlimits
	}
	return delays, errors.Join(err, h.changeQueues("delete", "root"))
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
