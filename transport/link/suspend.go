package link

// Suspend starts or stops dropping all session messages in both directions. RPCs continue. Both ends see a
// network partition: sessions become silent and lapse, and resume afterwards.
func (h *Hub) Suspend(on bool) { h.suspended.Store(on) }

// drops reports whether messages of kind k are currently dropped because of Suspend.
func (h *Hub) drops(k kind) bool {
	return h.suspended.Load() && k != kindRequest && k != kindResponse && k != kindCancel
}
