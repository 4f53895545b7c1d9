package link

// Suspend drops all session messages in both directions, or stops doing so; calls continue. To
// both ends it is a network partition: sessions become silent and lapse, and resume afterwards.
func (h *Hub) Suspend(on bool) { h.suspended.Store(on) }

// drops reports whether Suspend holds back a message of a kind.
func (h *Hub) drops(k kind) bool {
	return h.suspended.Load() && k != kindRequest && k != kindResponse && k != kindCancel
}
