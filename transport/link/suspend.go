package link

// Suspend starts or stops dropping all session messages in both directions. RPCs continue. Both ends see a
// network partition: sessions become silent and lapse, and resume afterwards. The incoming ones do so even after a
// suspension that is shorter than Config.Timeout, because this hub knows that it has dropped their frames.
func (h *Hub) Suspend(on bool) {
	if on {
		h.receivesSince.Store(farFuture)
	} else {
		h.receivesSince.CompareAndSwap(farFuture, int64(h.now()))
	}
}

// drops reports whether messages of kind k are currently dropped because of Suspend.
func (h *Hub) drops(k kind) bool {
	return h.receivesSince.Load() == farFuture && k != kindRequest && k != kindResponse && k != kindCancel
}
