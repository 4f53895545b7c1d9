package auth

import (
	"net/url"
	"slices"
	"strings"
)

// NamesAnAddress reports whether a worker's ID is host:port, or contains the host of one of its URLs. Such an ID is
// not for strangers, because an engine's event port publishes every prompt.
func NamesAnAddress(id string, urls ...string) bool {
	if u, err := url.Parse("//" + id); err == nil && u.Port() != "" {
		return true
	}
	return slices.ContainsFunc(urls, func(address string) bool {
		u, err := url.Parse(address)
		return err == nil && u.Hostname() != "" && strings.Contains(strings.ToLower(id), strings.ToLower(u.Hostname()))
	})
}
