package gossip

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"syscall"
	"time"
)

// A lifeline is a stream to the gossip port of another node on which nothing is said. When
// the process there ends, for whatever reason, its system ends the stream at once, and refuses
// the next one: so the death of a process is seen in a moment. A machine that is gone, a cut of
// the network or a process that stands still refuse nothing; those are left to memberlist.
//
//	| 'L' |    then nothing, from either side
//
// What a firewall refuses is no death. So only a node counts that had a lifeline before, and
// whom memberlist hears all the same is alive again after a while (revive).

const (
	// lifelineByte begins the stream; see mux.
	lifelineByte = 'L'
	// lineRest is the pause before a stream that ended is tried again. It doubles as long as
	// streams end at once.
	lineRest = 20 * time.Millisecond
	// refusals make a death.
	refusals = 2
)

// lifelines keeps one to every node that is alive.
func (g *Gossip) lifelines(ctx context.Context) {
	changed := g.table.watch()
	lines := map[string]context.CancelFunc{} // by run
	for {
		living := g.table.living()
		for run, end := range lines {
			if _, ok := living[run]; !ok {
				end()
				delete(lines, run)
			}
		}
		for run, address := range living {
			if lines[run] == nil {
				var line context.Context
				line, lines[run] = context.WithCancel(ctx)
				g.lines.Go(func() { g.lifeline(line, run, address) })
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

// lifeline looks after one run of a node until that is dead or ctx is done.
func (g *Gossip) lifeline(ctx context.Context, run, address string) {
	stood, refused, rest := false, 0, lineRest
	for ctx.Err() == nil {
		conn, err := g.dial(address)
		switch {
		case err == nil:
			refused, stood = 0, true
			if hold(ctx, conn) > g.cfg.Rejoin {
				rest = lineRest
			} else {
				rest = min(2*rest, g.cfg.Rejoin)
			}
		case stood && errors.Is(err, syscall.ECONNREFUSED):
			if refused++; refused == refusals {
				g.log.tell(slog.LevelInfo, "ended "+run, "the process of a node has ended", "at", address)
				g.table.kill(run)
				return
			}
			rest = lineRest
		default:
			rest = g.cfg.Rejoin
		}
		select {
		case <-ctx.Done():
		case <-time.After(rest):
		}
	}
}

// hold returns when the stream has ended, and how long it stood.
func hold(ctx context.Context, conn net.Conn) time.Duration {
	start := time.Now()
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := conn.Write([]byte{lifelineByte}); err == nil {
		_, _ = conn.Read(make([]byte, 1))
	}
	return time.Since(start)
}

// revive takes back a death that only a lifeline has seen: memberlist would have found out by
// now.
func (g *Gossip) revive() {
	list, err := g.running()
	if err != nil {
		return
	}
	_, limit := g.Detection()
	for _, n := range list.Members() {
		if g.table.deadFor(n.Name) > 2*limit {
			g.log.tell(slog.LevelWarn, "revived "+n.Name, "a live node refuses connections; check that the firewall allows its gossip port", "at", n.Address())
			(&delegate{g}).NotifyUpdate(n)
		}
	}
}
