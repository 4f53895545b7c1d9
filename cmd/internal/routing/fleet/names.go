package fleet

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/dialect"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scheduler"
)

const (
	// sglangDefault is the model that SGLang's own clients name.
	sglangDefault = "default"
	// maxAdapterName bounds an unlisted name that is sent to the index.
	maxAdapterName = 256
	maxRetired     = 1024
	// missedFor is how long a retired model is reported without a request for it.
	missedFor = 5 * time.Minute
)

// Model is what a request's names select: one cache namespace, and the ranks that serve it.
type Model struct {
	Base, Lora string // Base is "" if it is unknown; the request is then not scored
	Targets    []*scheduler.Target
	Serving    []*scheduler.Target // the targets that are not draining
	Context    int                 // the longest context of the targets; 0 = unknown
	Unlisted   bool                // no engine lists it, but one may have loaded it since, or load it now
	Dialects   dialect.Dialect     // the traits that any of its engines has
	BlockSize  int                 // in the index; 0 = unknown
	card       engineapi.Model
}

func (m *Model) add(t *scheduler.Target) {
	m.Targets = append(m.Targets, t)
	m.Context = max(m.Context, t.Engine.BaseModel().MaxTokens)
	m.Dialects |= t.Engine.Dialect()
	m.BlockSize = max(m.BlockSize, t.BlockSize)
	if !t.Draining {
		m.Serving = append(m.Serving, t)
	}
}

// withUnlisted returns the same ranks for an adapter that none of them lists.
func (m Model) withUnlisted(adapter string) Model {
	m.Lora = adapter
	m.Unlisted = true
	if m.Base == "" || len(adapter) > maxAdapterName {
		m.Base = ""
		m.Lora = ""
	}
	return m
}

// family is the ranks of one base model, by the way in which their engines read names.
type family struct {
	all, sglang, others Model
	adapters            map[string]*Model // of the SGLang ranks
	identified          bool              // an engine has listed its models, so its kind is known
}

// Catalog resolves the names in a request as the engines will.
//
//	request               vLLM                            SGLang
//	"model": ADAPTER      the adapter                     the base model
//	"model": ANY:ADAPTER  404                             the adapter
//	"lora_path": ADAPTER  the base model                  the adapter
//	another "model"       404, or it loads that adapter   the base model
type Catalog struct {
	listed   map[string]*Model
	families map[string]*family
	only     *family // nil unless there is exactly one
	All      Model
	others   Model // all ranks but SGLang's
	// retired holds base models that have lost their last worker, with the time of that or of their
	// last request. SGLang would answer such a request with another model.
	retired map[string]*atomic.Pointer[time.Time]
}

// newCatalog keeps the order of the targets. Old is the catalog that it replaces, or nil.
func newCatalog(targets []*scheduler.Target, old *Catalog) *Catalog {
	c := &Catalog{listed: map[string]*Model{}, families: map[string]*family{}, retired: map[string]*atomic.Pointer[time.Time]{}}
	for _, t := range targets {
		c.add(t)
	}
	if len(c.families) == 1 {
		c.only = c.families[targets[0].Model]
	}
	if old != nil {
		c.retire(old)
	}
	return c
}

func (c *Catalog) add(t *scheduler.Target) {
	f := c.families[t.Model]
	if f == nil {
		empty := Model{Base: t.Model}
		f = &family{all: empty, sglang: empty, others: empty, adapters: map[string]*Model{}}
		c.families[t.Model] = f
	}
	cards := t.Engine.Models()
	sglang := t.Engine.Dialect().Has(dialect.ColonAdapters)
	c.All.add(t)
	f.all.add(t)
	f.identified = f.identified || len(cards) > 0
	if sglang {
		f.sglang.add(t)
	} else {
		f.others.add(t)
		c.others.add(t)
	}
	offer(c.listed, t.Model, "", engineapi.Model{}, t)
	for _, card := range cards {
		switch {
		case card.Parent == "":
			offer(c.listed, card.ID, "", card, t)
		case sglang:
			offer(c.listed, card.Parent+":"+card.ID, card.ID, card, t)
			offer(f.adapters, card.ID, card.ID, card, t)
		default:
			offer(c.listed, card.ID, card.ID, card, t)
		}
	}
}

// offer lets t serve a name. If two base models use one name, the first keeps it.
func offer(models map[string]*Model, name, lora string, card engineapi.Model, t *scheduler.Target) {
	m := models[name]
	if m == nil {
		m = &Model{Base: t.Model, Lora: lora}
		models[name] = m
	}
	if m.Base != t.Model || m.Lora != lora {
		return
	}
	if m.card.JSON == nil {
		m.card = card
	}
	if len(m.Targets) == 0 || m.Targets[len(m.Targets)-1] != t {
		m.add(t)
	}
}

func (c *Catalog) retire(old *Catalog) {
	for name, m := range old.listed {
		if m.Lora == "" && c.listed[name] == nil {
			c.retired[name] = new(atomic.Pointer[time.Time])
			c.Miss(name)
		}
	}
	for name, missed := range old.retired {
		if c.listed[name] == nil && len(c.retired) < maxRetired {
			c.retired[name] = missed
		}
	}
}

// Miss reports whether a name selects a model that has lost its last worker, and notes the time.
func (c *Catalog) Miss(name string) bool {
	missed := cmp.Or(c.retired[name], c.retired[name[:max(strings.LastIndexByte(name, ':'), 0)]])
	if missed == nil || c.listed[name] != nil {
		return false
	}
	missed.Store(new(time.Now()))
	return true
}

// WithoutWorkers returns the models whose workers all drain, and those that were missed lately.
func (c *Catalog) WithoutWorkers() (names []string) {
	for name, f := range c.families {
		if len(f.all.Serving) == 0 && !Disaggregated(f.all.Targets) {
			names = append(names, name)
		}
	}
	for name, missed := range c.retired {
		if time.Since(*missed.Load()) < missedFor {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Names returns the names that select a model or an adapter.
func (c *Catalog) Names() []string { return slices.Sorted(maps.Keys(c.listed)) }

// Card returns the entry of /v1/models for one of the names, or nil for another name.
func (c *Catalog) Card(name string) json.RawMessage {
	m := c.listed[name]
	if m == nil {
		return nil
	}
	if m.card.ID == name {
		return m.card.JSON
	}
	var members map[string]any
	if json.Unmarshal(m.card.JSON, &members) != nil || members == nil {
		members = map[string]any{"object": "model", "created": 0, "owned_by": "kvcluster"}
	}
	members["id"] = name
	card, _ := json.Marshal(members) // decoded JSON always encodes
	return card
}

// Resolve returns what a request selects. It reports false if no engine could serve it.
func (c *Catalog) Resolve(path string, f request.Fields) (Model, bool) {
	name := f.Text("model")
	loraPath := f.LoraPath(path)
	m, ok := c.resolveName(name)
	if !ok {
		return m, false
	}
	if path == request.GeneratePath && m.Base != "" { // it reads no model name
		m = c.families[m.Base].native()
	}
	if m.Base != "" && m.Lora == "" && loraPath != "" {
		if adapter, selected := c.families[m.Base].adapter(loraPath); selected {
			return adapter, true
		}
	}
	if path == request.ResponsesPath && m.Lora != "" && m.Dialects.Has(dialect.ColonAdapters) { // it applies no adapter there
		m.Lora = ""
	}
	return m, true
}

func (c *Catalog) resolveName(name string) (Model, bool) {
	if m := c.listed[name]; m != nil {
		return *m, true
	}
	f, base, adapter := c.split(name)
	switch {
	case f == nil:
	case name == "":
		return f.all, true
	case adapter != "" && c.retired[base] == nil:
		if m, selected := f.adapter(adapter); selected {
			return m, true
		}
	case len(f.sglang.Targets) == 0 || c.retired[base] != nil:
	case len(f.others.Targets) == 0 || name == sglangDefault || f.adapters[name] != nil:
		return f.sglang, true
	}
	others := c.others
	if c.only != nil {
		others = c.only.others
	}
	return others.withUnlisted(name), name != "" && len(others.Targets) > 0
}

// split reads a name as SGLang does. A base model's own name may contain colons.
func (c *Catalog) split(name string) (f *family, base, adapter string) {
	if i := strings.LastIndexByte(name, ':'); i >= 0 {
		if m := c.listed[name[:i]]; m != nil && m.Lora == "" {
			return c.families[m.Base], name[:i], strings.TrimSpace(name[i+1:])
		}
	}
	base, adapter, _ = strings.Cut(name, ":")
	return c.only, base, strings.TrimSpace(adapter)
}

// native returns the ranks that understand SGLang's own routes.
func (f *family) native() Model {
	if len(f.sglang.Targets) == 0 {
		return f.all
	}
	return f.sglang
}

// adapter resolves an adapter in SGLang's syntax. It reports false if no engine reads that.
func (f *family) adapter(name string) (Model, bool) {
	if m := f.adapters[name]; m != nil {
		return *m, true
	}
	return f.native().withUnlisted(name), len(f.sglang.Targets) > 0 || !f.identified
}
