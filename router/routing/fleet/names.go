package fleet

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

const (
	// sglangDefault is the model that SGLang's own clients name.
	sglangDefault = "default"
	// maxAdapterName bounds an unlisted name that is sent to the index.
	maxAdapterName = 256
	maxRetired     = 1024
	// missedFor is how long a model without workers is still reported after the last request for it.
	missedFor = 5 * time.Minute
)

// family holds the ranks of one base model, divided by how their engines read model names.
type family struct {
	all, sglang, others Model
	adapters            map[string]meanings // of the SGLang ranks
	identified          bool                // an engine has listed its models, so its kind is known
}

// Catalog resolves the names in a request as the engines will.
//
//	request               vLLM                            SGLang
//	"model": ADAPTER      the adapter                     the base model
//	"model": ANY:ADAPTER  404                             the adapter
//	"lora_path": ADAPTER  the base model                  the adapter
//	another "model"       404, or it loads that adapter   the base model
type Catalog struct {
	listed   map[string]meanings
	families map[string]*family
	only     *family // nil unless there is exactly one
	All      Model
	others   Model // all ranks except those of SGLang
	// retired holds the base models that have lost their last worker, with the time of that loss or of the last
	// request for them. Such a request must be refused, because SGLang would answer it with another model.
	retired map[string]*atomic.Pointer[time.Time]
}

// newCatalog builds the catalog for the targets, and keeps their order. The argument old is the catalog that the
// new one replaces, or nil.
func newCatalog(targets []*scheduler.Target, old *Catalog) *Catalog {
	c := &Catalog{listed: map[string]meanings{}, families: map[string]*family{}, retired: map[string]*atomic.Pointer[time.Time]{}}
	for _, t := range targets {
		c.add(t)
	}
	for name, all := range c.listed {
		if len(all) > 1 {
			c.listed[name] = all.withoutRepeatedRanks()
		}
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
		f = &family{all: empty, sglang: empty, others: empty, adapters: map[string]meanings{}}
		c.families[t.Model] = f
	}
	cards := t.Engine.Models()
	sglang := t.Engine.Dialect().Has(request.ColonAdapters)
	c.All.add(t)
	f.all.add(t)
	f.identified = f.identified || len(cards) > 0
	if sglang {
		f.sglang.add(t)
	} else {
		f.others.add(t)
		c.others.add(t)
	}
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
	offer(c.listed, t.Model, "", engineapi.Model{}, t)
}

// offer lets t serve a name, unless it already does.
func offer(names map[string]meanings, name, lora string, card engineapi.Model, t *scheduler.Target) {
	if !slices.ContainsFunc(names[name], func(m *Model) bool { return m.Targets[len(m.Targets)-1] == t }) {
		names[name] = names[name].with(lora, card, t)
	}
}

func (c *Catalog) retire(old *Catalog) {
	for name, all := range old.listed {
		if all.hasBaseModel() && c.listed[name] == nil {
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

// Miss reports whether a name selects a model that has lost its last worker. If so, Miss notes the time of the
// request for WithoutWorkers.
func (c *Catalog) Miss(name string) bool {
	missed := cmp.Or(c.retired[name], c.retired[name[:max(strings.LastIndexByte(name, ':'), 0)]])
	if missed == nil || c.listed[name] != nil {
		return false
	}
	missed.Store(new(time.Now()))
	return true
}

// WithoutWorkers returns the models whose workers are all draining, and the models that have lost their last
// worker and were recently asked for.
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
	all := c.listed[name]
	if all == nil {
		return nil
	}
	// Prefer the entry of an engine that takes requests, because it describes what a client really gets.
	described := func(m *Model) bool { return len(m.Serving) > 0 && m.card.JSON != nil }
	m := all[max(slices.IndexFunc(all, described), 0)]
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
	found, ok := c.resolveName(f.Text("model"))
	if !ok {
		return found[0], false
	}
	loraPath := f.LoraPath(path)
	var parts, adapters []Model
	for _, m := range found {
		if path == request.GeneratePath && m.Base != "" { // /generate reads no model name
			m = c.families[m.Base].native()
		}
		if m.Base != "" && m.Lora == "" && loraPath != "" {
			adapters = c.families[m.Base].appendAdapter(adapters, loraPath)
		}
		if path == request.ResponsesPath && m.Lora != "" && m.Dialects.Has(request.ColonAdapters) { // SGLang applies no adapter on this route
			m.Lora = ""
		}
		if path != request.GeneratePath || !slices.ContainsFunc(parts, func(part Model) bool { return part.Base == m.Base }) {
			parts = append(parts, m)
		}
	}
	if adapters != nil {
		return union(preferListed(adapters)), true
	}
	if path == request.GeneratePath {
		parts = prefer(parts, func(m Model) bool { return m.Dialects.Has(request.ColonAdapters) })
	}
	return union(parts), true
}

// prefer returns the models that pass, or all if none does.
func prefer(models []Model, passes func(Model) bool) []Model {
	if !slices.ContainsFunc(models, passes) {
		return models
	}
	return slices.DeleteFunc(models, func(m Model) bool { return !passes(m) })
}

func preferListed(models []Model) []Model {
	return prefer(models, func(m Model) bool { return !m.Unlisted })
}

// resolveName returns the models that a name selects. It returns at least one model, even if ok is false.
func (c *Catalog) resolveName(name string) (found []Model, ok bool) {
	for _, m := range c.listed[name] {
		found = append(found, *m)
	}
	if found != nil {
		return found, true
	}
	families, base, adapter := c.split(name)
	for _, f := range families {
		switch {
		case name == "":
			found = append(found, f.all)
		case adapter != "" && c.retired[base] == nil:
			found = f.appendAdapter(found, adapter)
		case len(f.sglang.Targets) == 0 || c.retired[base] != nil:
		case len(f.others.Targets) == 0 || name == sglangDefault || f.adapters[name] != nil:
			found = append(found, f.sglang)
		}
	}
	if found != nil {
		return preferListed(found), true
	}
	others := c.others
	if c.only != nil {
		others = c.only.others
	}
	return []Model{others.withUnlisted(name)}, name != "" && len(others.Targets) > 0
}

// split reads a name as SGLang does, as BASE:ADAPTER, and returns the families that BASE may mean. A base model's
// own name may contain colons.
func (c *Catalog) split(name string) (families []*family, base, adapter string) {
	if i := strings.LastIndexByte(name, ':'); i >= 0 {
		for _, m := range c.listed[name[:i]] {
			if m.Lora == "" {
				families = append(families, c.families[m.Base])
			}
		}
		if families != nil {
			return families, name[:i], strings.TrimSpace(name[i+1:])
		}
	}
	if c.only != nil {
		families = []*family{c.only}
	}
	base, adapter, _ = strings.Cut(name, ":")
	return families, base, strings.TrimSpace(adapter)
}

// native returns the ranks that understand SGLang's own routes.
func (f *family) native() Model {
	if len(f.sglang.Targets) == 0 {
		return f.all
	}
	return f.sglang
}

// appendAdapter appends the model for an adapter that a request names in SGLang's syntax. It appends nothing if
// none of the family's engines reads that syntax.
func (f *family) appendAdapter(found []Model, name string) []Model {
	switch {
	case f.adapters[name] != nil:
		return append(found, *f.adapters[name][0])
	case len(f.sglang.Targets) > 0 || !f.identified:
		return append(found, f.native().withUnlisted(name))
	}
	return found
}
