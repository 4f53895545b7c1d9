package api

import (
	"fmt"
	"strings"
)

// OpenAccess describes a cluster that has yet to close: it still admits callers without a token.
type OpenAccess struct {
	// KeyOptional means that the responding node also accepts members without the key.
	KeyOptional bool `json:"key_optional,omitempty"`
	// MembersWithoutKey have not proved the responding node's key.
	MembersWithoutKey []string `json:"members_without_key,omitempty"`
	// Callers have recently made a request, at any node, that the closed cluster would refuse.
	Callers []Caller `json:"callers,omitempty"`
}

// Caller stands for the clients at one address that need a token of one role.
type Caller struct {
	Address string `json:"address" msgpack:"Address"`
	Role    string `json:"role" msgpack:"Role"`
	Route   string `json:"route" msgpack:"Route"` // one that needs this role
}

// maxNamedCallers bounds the callers in a problem's text.
const maxNamedCallers = 8

func (d *diagnosis) access(open *OpenAccess) {
	if open == nil {
		return
	}
	admitted := "callers without a token"
	if open.KeyOptional {
		admitted += ", and members without the key"
	}
	remedy := "upgrade every node, and remove --max-protocol (on a router's node, --node-flag max-protocol)"
	if len(open.MembersWithoutKey) > 0 {
		remedy = "restart " + strings.Join(open.MembersWithoutKey, ", ") + " with this release and this node's --key-file"
	}
	d.add("access_open", Warning, "the cluster still admits %s: to close it, %s", admitted, remedy)
	if len(open.Callers) == 0 {
		return
	}
	var named []string
	for _, c := range open.Callers[:min(len(open.Callers), maxNamedCallers)] {
		named = append(named, fmt.Sprintf("%s (%s, role %s)", c.Address, c.Route, c.Role))
	}
	if len(named) < len(open.Callers) {
		named = append(named, "more in status --json")
	}
	d.add("callers_without_token", Warning, "these callers of the last 10 minutes would be refused once the cluster has closed: %s; "+
		"give each its token, and wait until none is listed; kvcluster token --help says which programs need a higher role",
		strings.Join(named, ", "))
}
