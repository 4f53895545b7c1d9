//go:build !race

package tree

import "testing"

// The smallest limbo revokes pins and reuses their memory. The reader then discards what it has read, but the race
// detector would report those reads.
func TestDetailsOfSteadySlotsAfterRevokedPins(t *testing.T) { checkSteadySlots(t, 1) }

func TestSteadyCrowdAfterRevokedPins(t *testing.T) { checkSteadyCrowd(t, 4096) }
