package transfer

import "github.com/kvcluster/kvcluster/indexer"

// Repeats reports whether several frames may have an applied position, so that replicas at it may differ (rule I2).
// An idle worker whose blocks are dropped again and again stays at the last position before its next batch.
func Repeats(sequence uint64) bool { return sequence&indexer.MaxSince == indexer.MaxSince }
