// Package transfer has the rules by which a stream moves between nodes: the phases of a slot and of
// a source at an ingest node, an owner's fence, and the hold on acknowledgements. It is pure: callers
// pass in what they observe and carry out the result. docs/ownership.md tells the protocol.
package transfer
