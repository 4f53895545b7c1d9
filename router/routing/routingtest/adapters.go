package routingtest

import (
	"fmt"
	"slices"
	"strings"
	"sync"
)

// Adapters fakes the adapter slots of an engine, which replaces the least recently used idle adapter. The adapters
// are named a0, a1 and so on. It is safe for concurrent use.
type Adapters struct {
	Listed, Slots int

	mu      sync.Mutex
	freed   *sync.Cond
	loaded  []string // the least recently used first
	running map[string]int
	series  map[string]int // by label, the step at which it last ran
	step    int
	loads   int
}

// NewAdapters returns empty slots.
func NewAdapters(listed, slots int) *Adapters {
	a := &Adapters{Listed: listed, Slots: slots, running: map[string]int{}, series: map[string]int{}}
	a.freed = sync.NewCond(&a.mu)
	return a
}

// Run calls generate once the adapter is loaded.
func (a *Adapters) Run(name string, generate func()) {
	a.mu.Lock()
	for a.running[name] == 0 && len(a.running) == a.Slots {
		a.freed.Wait()
	}
	if !slices.Contains(a.loaded, name) {
		a.loads++
		if len(a.loaded) == a.Slots {
			idle := slices.IndexFunc(a.loaded, func(name string) bool { return a.running[name] == 0 })
			a.loaded = slices.Delete(a.loaded, idle, idle+1)
		}
	}
	a.running[name]++
	a.use(name)
	a.mu.Unlock()

	generate()

	a.mu.Lock()
	defer a.mu.Unlock()
	a.use(name)
	a.running[name]--
	if a.running[name] == 0 {
		delete(a.running, name)
		a.freed.Broadcast()
	}
}

func (a *Adapters) use(name string) {
	a.loaded = append(slices.DeleteFunc(a.loaded, func(other string) bool { return other == name }), name)
	a.step++
	idle := func(name string) bool { return a.running[name] == 0 }
	a.series[strings.Join(slices.DeleteFunc(slices.Clone(a.loaded), idle), ",")] = a.step
}

// Loads returns how often an adapter was loaded.
func (a *Adapters) Loads() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.loads
}

// Models returns the body of /v1/models for a kind of engine.
func (a *Adapters) Models(owner string) string {
	text := fmt.Sprintf(`{"data":[{"id":"m","owned_by":%q}`, owner)
	for i := range a.Listed {
		text += fmt.Sprintf(`,{"id":"a%d","parent":"m"}`, i)
	}
	return text + "]}"
}

// Metrics returns the body of vLLM's /metrics.
func (a *Adapters) Metrics() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	const line = "vllm:lora_requests_info{max_lora=\"%d\",running_lora_adapters=%[2]q,waiting_lora_adapters=%[2]q} %[3]g\n"
	text := fmt.Sprintf(line, a.Slots, "", 1.8e9)
	for names, step := range a.series {
		text += fmt.Sprintf(line, a.Slots, names, 1.8e9+float64(step))
	}
	return text
}
