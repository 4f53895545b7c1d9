package stream

import (
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// An orphan is a block whose parent the translator does not know yet. Orphans are not in the replicas, so the successor
// in a handover gets them by replaying the batches that stored them (rule N9). If that replay fails, the slot loses all
// its blocks. The outgoing node therefore first checks that the engine can replay that far. If it cannot, the handover
// gives up only the orphans.

// orphanReach is the number of batches that the engine must be able to replay. The successor goes back by at most half
// that number. The other half is a margin for the batches that leave the engine's buffer during the handover.
const orphanReach = 2 * ingest.DigestWindow

// replaysOrphans reports whether the slot has orphans, and the successor should replay the batches that stored them.
func (sl *slot) replaysOrphans() bool {
	if sl.Tr == nil {
		return false
	}
	_, ok := sl.Tr.Orphaned()
	return ok && sl.hasReplayEndpoint() && !sl.stream.NeedsCheck() && !sl.src.hand.shortBuffer
}

// checkForOrphans begins the check of the replay endpoint, unless the stream has another request open. The handover's
// poll calls it until the check has begun.
func (st *stream) checkForOrphans() {
	if st.Phase == ingest.StreamLive {
		st.src.hand.checkDue = false
		st.do(st.Become(ingest.EventChecked))
	}
}

// measuresBuffer reports whether the next replay request is the check for a handover's orphans, and should therefore
// reach back by orphanReach batches. An engine with dumps needs no long buffer, because it sends a dump in place of
// batches that it no longer has.
func (st *stream) measuresBuffer() bool {
	checksOffer := st.Phase == ingest.StreamChecking && st.src.hand.phase == transfer.Offering
	return checksOffer && !st.NeedsCheck() && !st.dumps.available()
}
