package goodput

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

// The agents start over agentsRamp, and their output counts from agentsWarm to agentsEnd. That includes the
// rivals' forcedAdmission.
const agentsRamp, agentsWarm, agentsEnd = 5 * time.Minute, 10 * time.Minute, time.Hour

func (t *trial) agents(fleet []enginemodel.Hardware) error {
	w, clients, err := agentsWorkload(filepath.Join(t.Traces, "coding_sessions.jsonl"), fleet)
	if err != nil {
		return err
	}
	bench := t.bench(w)
	variant := fmt.Sprint(clients, " agents")
	if w.Generated {
		variant += " (generated)"
	}
	outputs := map[Arm]float64{}
	bestRival := 0.0
	play := func(a Arm) *simulation {
		s := bench.start(a, 1, group{}, group{clients: clients, ramp: agentsRamp})
		s.runUntil(agentsEnd)
		err = cmp.Or(err, s.checkLoops())
		outputs[a] = s.sum(agentsWarm, func(id int) float64 { return float64(s.requests[id].output) }) / (agentsEnd - agentsWarm).Seconds()
		return s
	}
	for _, a := range t.arms() {
		waits := play(a).waits(1, 0, agentsEnd)
		t.record(a, variant, Measure{Name: "output tokens a second"}, outputs[a])
		t.record(a, variant, Measure{Name: "median first token, s"}, waits.firstToken(50))
		t.record(a, variant, Measure{Name: "longest wait, s"}, waits.firstToken(100))
		if !a.Policy.replicated() {
			bestRival = max(bestRival, outputs[a])
		}
	}
	for _, a := range t.arms() {
		if _, played := outputs[a.control()]; !played {
			play(a.control())
		}
		t.record(a, variant, outputGain, outputs[a]/outputs[a.control()])
		if bestRival > 0 {
			t.record(a, variant, outputOverRival, outputs[a]/bestRival)
		}
	}
	return err
}

// agentsWorkload returns coding sessions in a drawn order, and the number of agents whose contexts are twice the caches.
// The tool definitions, which all agents share, do not count.
func agentsWorkload(file string, fleet []enginemodel.Hardware) (w Workload, clients int, err error) {
	const sampled = 100
	w = Workload{Fleet: fleet, Streamed: 1}
	if err := w.readCoding(file, sampled); err != nil {
		return w, 0, err
	}
	sample := w.script(0).requests
	own := meanSize(sample).input
	if path := sample[0].path; len(path) > 1 {
		own = max(own-int(path[0].to)*blockTokens, blockTokens)
	}
	memory := 0
	for _, h := range fleet {
		memory += h.KVTokens
	}
	clients = max(2*memory/own, 1)
	sessions := profileOf(sample, sampled, fleet).sessionsFor(clients, agentsEnd)
	if sessions > maxRequests/codingTurns {
		return w, 0, fmt.Errorf("the agents need more than %d requests; give a smaller --fleet", maxRequests)
	}
	err = w.readCoding(file, sessions)
	inOrder := w.draw
	w.draw = func(random *rand.Rand) []request {
		var drawn [][]request
		requests := inOrder(random)
		first := 0
		for i := range requests {
			requests[i].group = 1
			if !requests[i].continued {
				drawn = append(drawn, requests[first:i+1])
				first = i + 1
			}
		}
		random.Shuffle(len(drawn), func(i, j int) { drawn[i], drawn[j] = drawn[j], drawn[i] })
		return slices.Concat(drawn...)
	}
	return w, clients, err
}
