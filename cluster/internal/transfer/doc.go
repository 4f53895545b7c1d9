// Package transfer decides how a stream moves between ingest nodes, by failover or handover.
//
// An ingest node tracks each rank with a SlotPhase and each handover with a SourcePhase. An owner passes every
// replication message through its slot's Gate, which refuses earlier assignment epochs. The new ingest node uses
// a Hold to delay acknowledgements while an owner may still serve replicas of the previous epoch.
//
// The package is pure and has no locks: callers pass in what they observe and carry out the result.
// docs/design/ownership.md describes the protocol, and DESIGN.md its phases.
package transfer
