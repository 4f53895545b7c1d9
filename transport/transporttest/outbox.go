package transporttest

import "time"

// outbox holds the messages from one mesh to one peer that wait for the cards. Network.meshes guards it.
type outbox struct {
	messages [][]byte
	reserved int // leading bytes of messages that the cards have accepted
}

// transmitLocked passes a message through the cards, and then applies the faults.
func (m *mesh) transmitLocked(to string, message []byte) bool {
	o := m.outboxes[to]
	if o == nil {
		return m.pumpLocked(to, &outbox{messages: [][]byte{message}})
	}
	if len(o.messages) >= maxMeshInbox {
		return false
	}
	o.messages = append(o.messages, message)
	return true
}

// pumpLocked sends messages until one has to wait. It returns false if the last one was refused.
func (m *mesh) pumpLocked(to string, o *outbox) (accepted bool) {
	sender, receiver := m.net.Host(m.cfg.Name), m.net.Host(to)
	for len(o.messages) > 0 && !m.closed {
		if first := o.messages[0]; len(first) <= o.reserved {
			accepted = m.deliverLocked(to, first)
			o.messages, o.reserved = o.messages[1:], o.reserved-len(first)
			continue
		}
		n := -o.reserved // small messages share a quantum
		for i := 0; i < len(o.messages) && n < quantum; i++ {
			n = min(n+len(o.messages[i]), quantum)
		}
		o.reserved += n
		if d := sender.Transmit(receiver, n); d > 0 {
			m.outboxes[to] = o
			time.AfterFunc(d, func() {
				m.net.meshes.Lock()
				defer m.net.meshes.Unlock()
				m.pumpLocked(to, o)
			})
			return true
		}
	}
	delete(m.outboxes, to)
	return accepted
}
