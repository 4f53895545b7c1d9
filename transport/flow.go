package transport

import "time"

// FlowSocket is a connecting subscription whose intake can be measured and limited. Its methods must run on the
// loop, and affect only the current connection.
type FlowSocket interface {
	// CanPing reports whether there is a connection whose publisher responds to pings.
	CanPing() bool
	// Ping asks the publisher for a response, which the handler receives as a PongHandler. It replaces an
	// unanswered ping.
	Ping()
	// SetIntake pauses or resumes the delivery of messages. Those that wait queue at the publisher. With buffer,
	// they queue in this process as far as its memory budget allows, as they do on a new connection. A connection
	// that the publisher closes resumes.
	SetIntake(paused, buffer bool)
}

// PongHandler is a SubscribeHandler that uses FlowSocket.Ping.
type PongHandler interface {
	// OnPong reports the response. If drained is true, the publisher had no backlog, so every message that it
	// sent before the ping has been delivered.
	OnPong(drained bool)
}

// CongestionLoop is a Loop that can tolerate packet loss.
type CongestionLoop interface {
	// SetCongested suspends the fast detection of unreachable hosts, which would close working connections.
	// Heartbeats still detect them. It must run on the loop.
	SetCongested(bool)
}

// Clock is a MeshNetwork with its own clock, as every Loop has. Links then use it instead of the system's.
type Clock interface {
	Now() time.Time
}
