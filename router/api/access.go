package api

// OpenAccess describes a cluster that still admits callers without a token. Only nodes of release 1.2 report it.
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
	Address string `json:"address"`
	Role    string `json:"role"`
	Route   string `json:"route"` // one that needs this role
}
