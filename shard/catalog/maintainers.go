package catalog

import (
	"net/url"
	"slices"
	"strings"
)

// The maintainers of a registration are a comma-separated set that says why it exists.
//
// A process adds its name to the workers on its command line. When it starts without one of them, it removes its name,
// and the worker goes with the last name. An empty set says nothing, so such a worker stays until it is listed.

const (
	// OperatorMaintainer stands for kvcluster register URL. Nodes follow that engine, and no process removes it.
	OperatorMaintainer = "operator"
	// EngineRecord begins the entry that accompanies OperatorMaintainer. It says for which model the engine was
	// registered, and with which choices (router/routing/engineapi/follow.go).
	EngineRecord = "engine:"
	// UnnamedMaintainer stands for processes that cannot recognize their name after a restart. It is never removed.
	UnnamedMaintainer = "unnamed"
	// maxMaintainerBytes bounds a set whose processes keep changing their names, as containers do.
	maxMaintainerBytes = 2048
)

// MaintainerName returns the entry of a process of some kind.
func MaintainerName(kind, name string) string { return kind + ":" + url.QueryEscape(name) }

// HasMaintainer reports whether a set contains a name.
func HasMaintainer(set, name string) bool { return slices.Contains(strings.Split(set, ","), name) }

// WithMaintainer adds a name to a set, unless the worker would stay without it.
func WithMaintainer(set, name string) string {
	switch {
	case set == "":
		return name
	case HasMaintainer(set, name) || HasMaintainer(set, OperatorMaintainer) || HasMaintainer(set, UnnamedMaintainer):
		return set
	case len(set)+len(name) > maxMaintainerBytes:
		return set + "," + UnnamedMaintainer
	}
	return set + "," + name
}

// WithoutMaintainer removes a name from a set, and reports whether that changed it.
func WithoutMaintainer(set, name string) (rest string, removed bool) {
	if name == UnnamedMaintainer || !HasMaintainer(set, name) {
		return set, false
	}
	others := slices.DeleteFunc(strings.Split(set, ","), func(entry string) bool { return entry == name })
	return strings.Join(others, ","), true
}
