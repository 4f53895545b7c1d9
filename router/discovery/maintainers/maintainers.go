// Package maintainers edits the maintainers of a registration: a comma-separated set that says why it exists.
//
// A process adds its name to the workers on its command line. When it starts without one of them, it removes its name,
// and the worker goes with the last name. An empty set says nothing, so such a worker stays until it is listed.
package maintainers

import (
	"net/url"
	"slices"
	"strings"
)

const (
	// Operator stands for kvcluster register URL. Nodes follow that engine's event ports, and no process removes it.
	Operator = "operator"
	// Unnamed stands for processes that cannot recognize their name after a restart. It is never removed.
	Unnamed = "unnamed"
	// maxBytes bounds a set whose processes keep changing their names, as containers do.
	maxBytes = 2048
)

// Name returns the entry of a process of some kind.
func Name(kind, name string) string { return kind + ":" + url.QueryEscape(name) }

// Has reports whether a set contains a name.
func Has(set, name string) bool { return slices.Contains(strings.Split(set, ","), name) }

// With adds a name to a set, unless the worker would stay without it.
func With(set, name string) string {
	switch {
	case set == "":
		return name
	case Has(set, name) || Has(set, Operator) || Has(set, Unnamed):
		return set
	case len(set)+len(name) > maxBytes:
		return set + "," + Unnamed
	}
	return set + "," + name
}

// Without removes a name from a set, and reports whether that changed it.
func Without(set, name string) (rest string, removed bool) {
	if name == Unnamed || !Has(set, name) {
		return set, false
	}
	others := slices.DeleteFunc(strings.Split(set, ","), func(entry string) bool { return entry == name })
	return strings.Join(others, ","), true
}
