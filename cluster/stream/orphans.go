package stream

import (
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// In a handover, the successor gets a slot's orphans by replaying their batches (rule N9). If that replay fails, the
// slot loses all its blocks, so the outgoing node first checks the endpoint. After a failed check it gives up the orphans.

// orphanReach is the number of batches that the engine must be able to replay. The successor goes back by at most
// half of them. The other half may leave the buffer during the handover.
const orphanReach = 2 * ingest.DigestWindow

// replaysOrphans reports whether the successor should replay from before the slot's orphans.
func (sl *slot) replaysOrphans() bool {
	if sl.Tr == nil {
		return false
	}
	_, ok := sl.Tr.Orphaned()
	return ok && sl.hasReplayEndpoint() && !sl.stream.NeedsCheck() && !sl.src.hand.shortBuffer
}

// checkForOrphans begins the check as soon as the stream has no other request open.
func (st *stream) checkForOrphans() {
	if st.Phase == ingest.StreamLive {
		st.src.hand.checkDue = false
		st.do(st.Become(ingest.EventChecked))
	}
}

// measuresBuffer reports whether the next request should reach back by orphanReach. An engine that dumps makes up
// for a short buffer.
func (st *stream) measuresBuffer() bool {
	checksOffer := st.Phase == ingest.StreamChecking && st.src.hand.phase == transfer.Offering
	return checksOffer && !st.NeedsCheck() && !st.src.dumps()
}
