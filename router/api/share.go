package api

// BelowShare explains why a member has less than its share of the work. It is zero if the member has its share, or
// if the leader did not respond.
type BelowShare struct {
	Cause   string `json:"cause"`   // a code, such as engines_unreachable; docs/design/holds.md lists them
	Reason  string `json:"reason"`  // a clause in which "it" is the member
	Streams int    `json:"streams"` // its full share, in streams of average load
	Passing bool   `json:"passing"` // the cause is a normal step of rebalancing, and needs no action
}
