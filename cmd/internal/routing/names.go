package routing

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
)

const (
	// sglangDefault is the model that SGLang's own clients name.
	sglangDefault = "default"
	// maxAdapterName bounds an unlisted name that is sent to the index.
	maxAdapterName = 256
	maxRetired     = 1024
)

// model is what a request's names select: one cache namespace, and the ranks that serve it.
type model struct {
	base, lora string // base is "" if it is unknown; the request is then not scored
	targets    []*target
	serving    []*target // the targets that are not draining
	context    int       // the longest context of the targets; 0 = unknown
	unlisted   bool      // no engine lists it, but one may have loaded it since, or load it now
	card       engineapi.Model
}

func (m *model) add(t *target) {
	m.targets, m.context = append(m.targets, t), max(m.context, t.engine.baseModel().MaxTokens)
	if !t.draining {
		m.serving = append(m.serving, t)
	}
}

// withUnlisted returns the same ranks for an adapter that none of them lists.
func (m model) withUnlisted(adapter string) model {
	if m.lora, m.unlisted = adapter, true; m.base == "" || len(adapter) > maxAdapterName {
		m.base, m.lora = "", ""
	}
	return m
}

// family is the ranks of one base model, by the way in which their engines read names.
type family struct {
	all, sglang, others model
	adapters            map[string]*model // of the SGLang ranks
	identified          bool              // an engine has listed its models, so its kind is known
}

// catalog resolves the names in a request as the engines will. It is immutable.
//
//	request               vLLM                            SGLang
//	"model": ADAPTER      the adapter                     the base model
//	"model": ANY:ADAPTER  404                             the adapter
//	"lora_path": ADAPTER  the base model                  the adapter
//	another "model"       404, or it loads that adapter   the base model
type catalog struct {
	listed   map[string]*model
	families map[string]*family
	only     *family // nil unless there is exactly one
	all      model
	others   model // all ranks but SGLang's
	// retired holds base models that have lost their last worker. SGLang would answer their
	// requests with another model.
	retired map[string]bool
}

// newCatalog keeps the order of the targets. Old is the catalog that it replaces, or nil.
func newCatalog(targets []*target, old *catalog) *catalog {
	c := &catalog{listed: map[string]*model{}, families: map[string]*family{}, retired: map[string]bool{}}
	for _, t := range targets {
		c.add(t)
	}
	if len(c.families) == 1 {
		c.only = c.families[targets[0].model]
	}
	if old != nil {
		c.retire(old)
	}
	return c
}

func (c *catalog) add(t *target) {
	f := c.families[t.model]
	if f == nil {
		empty := model{base: t.model}
		f = &family{all: empty, sglang: empty, others: empty, adapters: map[string]*model{}}
		c.families[t.model] = f
	}
	cards, sglang := t.engine.models(), t.engine.isSGLang()
	c.all.add(t)
	f.all.add(t)
	f.identified = f.identified || len(cards) > 0
	if sglang {
		f.sglang.add(t)
	} else {
		f.others.add(t)
		c.others.add(t)
	}
	offer(c.listed, t.model, "", engineapi.Model{}, t)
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
func offer(models map[string]*model, name, lora string, card engineapi.Model, t *target) {
	m := models[name]
	if m == nil {
		m = &model{base: t.model, lora: lora}
		models[name] = m
	}
	if m.base != t.model || m.lora != lora {
		return
	}
	if m.card.JSON == nil {
		m.card = card
	}
	if len(m.targets) == 0 || m.targets[len(m.targets)-1] != t {
		m.add(t)
	}
}

func (c *catalog) retire(old *catalog) {
	keep := func(name string) {
		if c.listed[name] == nil && len(c.retired) < maxRetired {
			c.retired[name] = true
		}
	}
	for name, m := range old.listed {
		if m.lora == "" {
			keep(name)
		}
	}
	for name := range old.retired {
		keep(name)
	}
}

// names returns the names that select a model or an adapter.
func (c *catalog) names() []string { return slices.Sorted(maps.Keys(c.listed)) }

// card returns the entry of /v1/models for one of the names, or nil for another name.
func (c *catalog) card(name string) json.RawMessage {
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

// resolve returns what a request selects. It reports false if no engine could serve it.
func (c *catalog) resolve(path string, f fields) (model, bool) {
	name, loraPath := f.text("model"), f.loraPath(path)
	m, ok := c.resolveName(name)
	if path == GeneratePath && ok && m.base != "" { // it reads no model name
		m = c.families[m.base].native()
	}
	if ok && m.base != "" && m.lora == "" && loraPath != "" {
		if adapter, selected := c.families[m.base].adapter(loraPath); selected {
			return adapter, true
		}
	}
	if ok && path == ResponsesPath && m.lora != "" && m.targets[0].engine.isSGLang() { // it applies no adapter there
		m.lora = ""
	}
	return m, ok
}

func (c *catalog) resolveName(name string) (model, bool) {
	if m := c.listed[name]; m != nil {
		return *m, true
	}
	f, base, adapter := c.split(name)
	switch {
	case f == nil:
	case name == "":
		return f.all, true
	case adapter != "" && !c.retired[base]:
		if m, selected := f.adapter(adapter); selected {
			return m, true
		}
	case len(f.sglang.targets) == 0 || c.retired[base]:
	case len(f.others.targets) == 0 || name == sglangDefault || f.adapters[name] != nil:
		return f.sglang, true
	}
	others := c.others
	if c.only != nil {
		others = c.only.others
	}
	return others.withUnlisted(name), name != "" && len(others.targets) > 0
}

// split reads a name as SGLang does. A base model's own name may contain colons.
func (c *catalog) split(name string) (f *family, base, adapter string) {
	if i := strings.LastIndexByte(name, ':'); i >= 0 {
		if m := c.listed[name[:i]]; m != nil && m.lora == "" {
			return c.families[m.base], name[:i], strings.TrimSpace(name[i+1:])
		}
	}
	base, adapter, _ = strings.Cut(name, ":")
	return c.only, base, strings.TrimSpace(adapter)
}

// native returns the ranks that understand SGLang's own routes.
func (f *family) native() model {
	if len(f.sglang.targets) == 0 {
		return f.all
	}
	return f.sglang
}

// adapter resolves an adapter in SGLang's syntax. It reports false if no engine reads that.
func (f *family) adapter(name string) (model, bool) {
	if m := f.adapters[name]; m != nil {
		return *m, true
	}
	return f.native().withUnlisted(name), len(f.sglang.targets) > 0 || !f.identified
}

// loraPath returns the adapter that SGLang reads from the field of that name.
func (f fields) loraPath(path string) string {
	if path == MessagesPath || path == ResponsesPath {
		return ""
	}
	value := f["lora_path"]
	if value.IsArray() { // one for each prompt of a batch
		value = value.Get("0")
	}
	return strings.Clone(value.Str)
}
