package main

import (
	"fmt"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
)

// drainStage says how far a drain has come, by the routers' reports.
type drainStage int

const (
	drainUndone      drainStage = iota
	drainUnseen                 // the worker has no serving URL, so other gateways send its requests
	drainUnreported             // no proxy or picker reports for its routing group
	drainUnconfirmed            // a router has not reported the drain yet
	drainGradual                // a router still sends it the turns of some conversations
	drainFinishing              // requests are in flight, or conversations have yet to pull from it
	drainSafe
)

// drainProgress sums up the ranks of one worker.
type drainProgress struct {
	stage                   drainStage
	inFlight, conversations uint64
	pullSource              bool
}

// progressOf waits for a vanished router too, because that may only have lost the index, and still send requests.
func progressOf(w *api.Worker, routing *api.Routing) (p drainProgress) {
	routers := 0
	for _, r := range routing.Routers {
		if r.Kind != api.KindDynamo && (w.Group == r.Group || w.Group == api.UnindexedGroup(r.Group)) {
			routers++
		}
	}
	unconfirmed := 0
	for _, l := range w.Listeners {
		if l.ServingURL != "" {
			unconfirmed++
		}
	}
	served := unconfirmed > 0
	gradual := false
	for _, e := range routing.Engines {
		if e.Instance != string(w.Instance) {
			continue
		}
		if e.Out == api.OutDraining && e.OutAt >= routers {
			unconfirmed--
		}
		gradual = gradual || e.Gradual
		p.inFlight += e.InFlight
		p.conversations += e.Conversations
		p.pullSource = p.pullSource || e.PullSource
	}
	switch {
	case !w.Draining:
		p.stage = drainUndone
	case !served:
		p.stage = drainUnseen
	case routers == 0:
		p.stage = drainUnreported
	case unconfirmed > 0:
		p.stage = drainUnconfirmed
	case gradual:
		p.stage = drainGradual
	case p.inFlight > 0 || p.pullSource && p.conversations > 0:
		p.stage = drainFinishing
	default:
		p.stage = drainSafe
	}
	return p
}

func (p drainProgress) String() string {
	remains := []string{fmt.Sprintf("requests in flight: %d", p.inFlight)}
	switch p.stage {
	case drainUndone:
		return "not safe to stop: the drain has been undone"
	case drainUnseen:
		return "it has no serving URL, so only your gateway knows what remains"
	case drainUnreported:
		return "no proxy or picker reports for its routing group, so only your gateway knows what remains"
	case drainUnconfirmed:
		return "not safe to stop yet: not every router has reported the drain"
	case drainGradual:
		remains = append(remains, fmt.Sprintf("conversations yet to move: %d", p.conversations))
	case drainFinishing:
		if p.pullSource {
			remains = append(remains, fmt.Sprintf("conversations yet to pull: %d", p.conversations))
		}
	case drainSafe:
		if p.conversations > 0 {
			return fmt.Sprintf("safe to stop: no engine can pull from it; recent conversations that lose their cache: %d", p.conversations)
		}
		return "safe to stop: no request or recent conversation remains"
	}
	return "not safe to stop yet; " + strings.Join(remains, ", ")
}
