package pool

import (
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Several models can share a pool. If they also share a tokenizer, their blocks have the same hashes, and only the
// model's name in a key tells them apart. This file decides which names in the keys may be this model's.

const (
	// DefaultTenant is the only tenant that the master lists.
	DefaultTenant = "default"
	// tenantSeparator follows the tenant in a registered name.
	tenantSeparator = "::"
)

// Fleet is what the catalog says about a pool, the engines of its index group, and the other models.
type Fleet struct {
	KeyName string // the name registered with --pool-model; "" = any name that spells one of Own
	Parts   int    // the number registered with --pool-parts; 0 = the parts that the keys show
	// Own has the served name and the paths of the weights that the group's engines report. Others has those of all
	// other models.
	Own, Others []string
	Engines     []uint64 // the incarnations of the group's engines, except the dead ones
}

func (f *Fleet) equal(o *Fleet) bool {
	sameNames := f.KeyName == o.KeyName && slices.Equal(f.Own, o.Own) && slices.Equal(f.Others, o.Others)
	return sameNames && f.Parts == o.Parts && slices.Equal(f.Engines, o.Engines)
}

// name is a model's name in the keys of one family and tenant.
type name struct {
	family Family
	tenant string
	text   string // with the engine's prefix, tag and suffixes; "" = the keys name no model
}

// bare reports whether the keys are only hashes.
func (n name) bare() bool { return n.family == Plain && n.text == "" }

// sglangSuffix has the format of SGLang's pages, if that has a tag, and their data type.
var sglangSuffix = regexp.MustCompile(`(-hnd|-unified-token-major|-declared-[0-9a-f]+)?-dtype_\w+$`)

// unsuffixed returns the text without what SGLang appends to the model.
func (n name) unsuffixed() string {
	if n.family != SGLang {
		return n.text
	}
	return sglangSuffix.ReplaceAllString(n.text, "")
}

// The results of spells.
const (
	differs = iota
	tagged  // a match after a tag of SGLang, which may also be the beginning of another model's name
	exact
)

// spells reports how closely the name matches any of the given served names and paths of weights. vLLM writes a model's
// whole path or its last element, and SGLang writes the path with dashes for slashes.
func (n name) spells(models []string) (best int) {
	text := strings.ToLower(n.unsuffixed())
	afterPrefix := text[strings.LastIndexByte(text, '@')+1:]
	for _, model := range models {
		model = strings.ToLower(model)
		dashed := strings.ReplaceAll(model, "/", "-")
		switch {
		case n.family != SGLang && afterPrefix == path.Base(model):
			return exact
		case n.family != SGLang && afterPrefix == model:
			return exact
		case n.family == SGLang && text == dashed:
			return exact
		case n.family == SGLang && strings.HasSuffix(text, "_"+dashed):
			best = tagged
		}
	}
	return best
}

// fit says to which model a name in the keys belongs.
type fit uint8

const (
	unclaimed fit = iota // the name is not known to be any registered model's
	foreign              // the name matches another model better
	fitting              // the name may be this model's
)

// allowsTenant reports whether the registered name permits a tenant, which it does unless it names another one. text is
// the registered name without its tenant.
func (f *Fleet) allowsTenant(tenant string) (text string, allowed bool) {
	if text, named := strings.CutPrefix(f.KeyName, tenant+tenantSeparator); named {
		return text, true
	}
	return f.KeyName, !strings.Contains(f.KeyName, tenantSeparator)
}

// fitOf decides whose name n is, from the catalog alone. Keys that name no model fit, because any engine that writes
// such keys would also load them.
func (f *Fleet) fitOf(n name) fit {
	registered, allowed := f.allowsTenant(n.tenant)
	own, other := n.spells(f.Own), n.spells(f.Others)
	switch {
	case n.bare() && allowed:
		return fitting
	case f.KeyName != "" && allowed && (registered == n.text || registered == n.unsuffixed()):
		return fitting
	case other > own:
		return foreign
	case f.KeyName == "" && (own != differs || n.text == ""):
		return fitting
	}
	return unclaimed
}

// plainWord needs no quotes in a shell.
var plainWord = regexp.MustCompile(`^[\w@:.+=/-]+$`)

// flagFor returns the --pool-model flag that selects the name n and no other name in the pool, for use in a warning.
// The result is safe to paste into a shell.
func (inv *Inventory) flagFor(n name) string {
	const maxShown = 300
	value := n.text
	otherTenant := func(l *layout) bool { return l.text == n.text && l.tenant != n.tenant }
	if n.tenant != DefaultTenant || n.text == "" || slices.ContainsFunc(inv.layouts, otherTenant) {
		value = n.tenant + tenantSeparator + n.text
	}
	value = value[:min(len(value), maxShown)]
	if !plainWord.MatchString(value) {
		escaped := strconv.Quote(value)
		value = "'" + strings.ReplaceAll(escaped[1:len(escaped)-1], "'", `'\''`) + "'"
	}
	if strings.HasPrefix(value, "-") { // SGLang's form of an absolute path
		return "--pool-model=" + value
	}
	return "--pool-model " + value
}
