package goodput

import (
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func situationConfig(policies []Policy) Config {
	return Config{
		Policies: policies, Replicas: []int{1, 3}, Seeds: []uint64{7}, Targets: Targets{time.Second, 4}, Parallel: 1, Log: slog.New(slog.DiscardHandler),
	}
}

// overload runs situations on a small fleet.
func overload(t *testing.T, fleet string, policies []Policy, situations ...Situation) Figures {
	t.Helper()
	cfg := SituationConfig{Situations: situations, Batches: []string{"slots"}, Traces: t.TempDir()}
	cfg.Config = situationConfig(policies)
	w, err := LoadWorkload("few-slots", "", 1000)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Workloads = []Workload{w}
	if cfg.Fleet, err = ParseFleet([]string{fleet}); err != nil {
		t.Fatal(err)
	}
	figures, err := RunSituations(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return figures
}

// value returns the figure of a policy's first arm.
func (figures Figures) value(t *testing.T, p Policy, m Measure, variant string) float64 {
	t.Helper()
	for _, f := range figures {
		for _, s := range f.Samples {
			if s.Policy == p && f.Name == m.Name && strings.Contains(f.Variant, variant) {
				return mean(s.Values)
			}
		}
	}
	t.Fatalf("%s has no %q for %q", p, m.Name, variant)
	return 0
}

// Otherwise a situation would not test the queue.
func TestARouterWithoutAQueueMissesTheTargets(t *testing.T) {
	figures := overload(t, "2:dense,slots=8", []Policy{NoQueue}, BesideBatch, Tenants, Kill, Deadlines)
	for _, f := range figures {
		for i := range f.Samples {
			f.Samples[i].Policy = Kvcluster
		}
	}
	err := figures.Check()
	for _, m := range []Measure{ChatDelay, ShareError, Completed, timelyRate} {
		if err == nil || !strings.Contains(err.Error(), m.Name) {
			t.Errorf("%q is missing in: %v", m.Name, err)
		}
	}
}

func TestRivalQueuesFollowTheirRules(t *testing.T) {
	rivals := []Policy{SMGQueue, LLMDQueue, DynamoQueue}
	figures := overload(t, "2:dense,slots=8", rivals, BesideBatch, Tenants)
	for _, p := range rivals {
		flex := figures.value(t, p, ChatDelay, "10 times, flex")
		if small := figures.value(t, p, ChatDelay, "3 times, flex"); flex > 2*small {
			t.Errorf("%s: chat's delay grows from %.1f to %.1f with the batch", p, small, flex)
		}
		if byKey := figures.value(t, p, ChatDelay, "10 times, another key"); byKey > 3*flex != (p == SMGQueue) {
			t.Errorf("%s: chat's delay is %.1f beside another key, and %.1f beside flex; only smg ignores tenants", p, byKey, flex)
		}
		if kept := figures.value(t, p, Throughput, "10 times, flex"); kept < 0.9 || kept > 1.1 {
			t.Errorf("%s keeps %.2f of the throughput", p, kept)
		}
	}
}

func TestRivalLedgersStopThrashing(t *testing.T) {
	testtier.System.Require(t)
	rivals := []Policy{LLMDAgents, DynamoAgents}
	figures := overload(t, "1:dense", rivals, Agents)
	for _, p := range rivals {
		if gain := figures.value(t, p, outputGain, ""); gain < 1.1 {
			t.Errorf("%s has %.2f times the output of no queue", p, gain)
		}
	}
}

func TestSituationsAreRepeatable(t *testing.T) {
	play := func() Figures { return overload(t, "2:dense,slots=4", []Policy{Kvcluster}, Tenants, Kill) }
	if first, second := play(), play(); !reflect.DeepEqual(first, second) {
		t.Errorf("two runs differ:\n%+v\n%+v", first, second)
	}
}

func TestQueueMeetsItsTargetsOnEnginesWithFewSlots(t *testing.T) {
	testtier.System.Require(t)
	const fleet = "4:dense,slots=16"
	if err := overload(t, fleet, []Policy{Kvcluster}, Tenants, Kill).Check(); err != nil {
		t.Error(err)
	}
	beside := overload(t, fleet, []Policy{Kvcluster}, BesideBatch)
	for i := range beside {
		beside[i].Samples = beside[i].Samples[:1] // behind one router
	}
	if err := beside.Check(); err != nil {
		t.Error(err)
	}
}

// Prefills of long documents could fill every pass, so that no stream keeps its pace.
func TestDeadlinesKeepAnOverloadedFleetTimely(t *testing.T) {
	cfg := SituationConfig{Situations: []Situation{Deadlines}, Config: situationConfig([]Policy{Kvcluster})}
	for name, requests := range map[string]int{"documents": 1000, "hot-documents": 4000} {
		w, err := LoadWorkload(name, "", requests)
		if err != nil {
			t.Fatal(err)
		}
		cfg.Workloads = append(cfg.Workloads, w)
	}
	figures, err := RunSituations(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := figures.Check(); err != nil {
		t.Error(err)
	}
}

// A pass of these engines takes 25 times what a new router expects, and no response shows a first token.
func TestTenantsShareSlowEnginesWithoutStreams(t *testing.T) {
	cfg := SituationConfig{Situations: []Situation{Tenants}, Batches: []string{"slow"}, Config: situationConfig([]Policy{Kvcluster})}
	cfg.Seeds = []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9}
	figures, err := RunSituations(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := figures.Check(); err != nil {
		t.Error(err)
	}
}

// The routers can only estimate each other's prefills, and one of them must not keep an engine to itself.
func TestTenantsShareEnginesThatPrefillsLimitBehindThreeRouters(t *testing.T) {
	testtier.System.Require(t)
	cfg := SituationConfig{Situations: []Situation{Tenants}, Batches: []string{"prefill"}, Config: situationConfig([]Policy{Kvcluster})}
	cfg.Replicas = []int{3}
	cfg.Seeds = []uint64{1}
	figures, err := RunSituations(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := figures.Check(); err != nil {
		t.Error(err)
	}
}

// Each router has its own estimate of how many requests fit into the memory, and often lacks a request of the tenant
// with the least demand.
func TestTenantsShareDrawnFleetsBehindThreeRouters(t *testing.T) {
	testtier.System.Require(t)
	for _, seed := range []uint64{2, 5} {
		cfg := SituationConfig{Situations: []Situation{Tenants}, Batches: []string{"drawn"}, Config: situationConfig([]Policy{Kvcluster})}
		cfg.Replicas = []int{3}
		cfg.Seeds = []uint64{seed}
		figures, err := RunSituations(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		if err := figures.Check(); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

// An engine cannot interrupt a pass, so a chat waits for the long prefill that is under way. It must not wait for a
// second one, which would take the figure to 7 behind one router and to 10 behind three.
func TestLongPromptsOfABatchDoNotQueueBeforeAChat(t *testing.T) {
	testtier.System.Require(t)
	cfg := SituationConfig{Situations: []Situation{BesideBatch}, Batches: []string{"prefill"}, Config: situationConfig([]Policy{Kvcluster})}
	figures, err := RunSituations(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	for i := range figures {
		if figures[i].Name == ChatDelay.Name {
			figures[i].AtMost = 6.5
		}
	}
	if err := figures.Check(); err != nil {
		t.Error(err)
	}
}
