package gossip

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"syscall"
	"time"
)

// A lifeline is an idle TCP stream to another node's gossip port. When that process exits for any reason, its
// operating system closes the stream and refuses the next connection, so the exit is detected almost
// immediately. A failed machine, a network partition or a paused process refuses nothing, and is left to
// memberlist's probes.
//
//	| 'L' |    then nothing, from either side
//
// A firewall can also refuse connections. Refusals therefore count only after a lifeline was established, and
// a node that memberlist still considers alive is later marked alive again (revive).

const (
	// lifelineByte begins the stream; see mux.
	lifelineByte = 'L'
	// lifelineRetryDelay is the initial delay before a reconnection. It doubles, up to Config.Rejoin, while
	// streams keep closing early.
	lifelineRetryDelay = 20 * time.Millisecond
	// refusalsUntilDead is the number of refused connections after which a process is marked dead.
	refusalsUntilDead = 2
)

// lifelines keeps a lifeline to every live peer until ctx ends.
func (g *Gossip) lifelines(ctx context.Context) {
	changed := g.table.watch()
	lines := map[string]context.CancelFunc{} // by memberlist name
	for {
		living := g.table.living()
		for process, end := range lines {
			if _, ok := living[process]; !ok {
				end()
				delete(lines, process)
			}
		}
		for process, address := range living {
			if lines[process] == nil {
				var line context.Context
				line, lines[process] = context.WithCancel(ctx)
				g.lines.Go(func() { g.lifeline(line, process, address) })
			}
		}
		select {
		case <-ctx.Done():
			g.lines.Wait()
			return
		case <-changed:
		}
	}
}

// lifeline monitors one process until it is marked dead or ctx ends.
func (g *Gossip) lifeline(ctx context.Context, process, address string) {
	connected, refused, delay := false, 0, lifelineRetryDelay
	for ctx.Err() == nil {
		conn, err := g.dial(address)
		switch {
		case err == nil:
			refused, connected = 0, true
			if hold(ctx, conn) > g.cfg.Rejoin {
				delay = lifelineRetryDelay
			} else {
				delay = min(2*delay, g.cfg.Rejoin)
			}
		case connected && errors.Is(err, syscall.ECONNREFUSED):
			if refused++; refused == refusalsUntilDead {
				g.log.emit(slog.LevelInfo, "ended "+process, "the process of a node has ended", "at", address)
				g.table.markDead(process, true)
				return
			}
			delay = lifelineRetryDelay
		default:
			delay = g.cfg.Rejoin
		}
		select {
		case <-ctx.Done():
		case <-time.After(delay):
		}
	}
}

// hold keeps a lifeline open until the stream or ctx ends, and returns how long that took.
func hold(ctx context.Context, conn net.Conn) time.Duration {
	start := time.Now()
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := conn.Write([]byte{lifelineByte}); err == nil {
		_, _ = conn.Read(make([]byte, 1))
	}
	return time.Since(start)
}

// revive marks a node alive again if only its lifeline reported it dead, and memberlist has not confirmed that
// within twice the detection time.
func (g *Gossip) revive() {
	list, err := g.running()
	if err != nil {
		return
	}
	_, limit := g.Detection()
	for _, n := range list.Members() {
		if g.table.deadFor(n.Name) > 2*limit {
			g.log.emit(slog.LevelWarn, "revived "+n.Name, "a live node refuses connections; check that the firewall allows its gossip port", "at", n.Address())
			(&delegate{g}).NotifyUpdate(n)
		}
	}
}
