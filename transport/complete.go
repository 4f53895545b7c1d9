package transport

// These interfaces have every method that a node calls. The constructors of packages local and link accept the
// smaller interfaces too, and supply the missing methods. A wrapper should embed the complete interface, because it
// otherwise hides methods of the wrapped value.

// CompleteNetwork is a Network whose loops are CompleteLoops.
type CompleteNetwork interface {
	Network
	// LimitReadAhead bounds the memory for messages that are received but not yet handled, in bytes. It is safe for
	// concurrent use.
	LimitReadAhead(bytes int64)
}

// CompleteLoop is a Loop whose connecting subscriptions are CompleteSockets.
type CompleteLoop interface {
	Loop
	BacklogLoop
	CongestionLoop
	PacedLoop
}

// CompleteSocket is a connecting subscription.
type CompleteSocket interface {
	Socket
	FlowSocket
}

// CompleteMeshNetwork is a MeshNetwork whose meshes are BatchingMeshes.
type CompleteMeshNetwork interface {
	MeshNetwork
	Clock
}

// CompleteSubscribeHandler has every method that a connecting subscription calls.
type CompleteSubscribeHandler interface {
	SubscribeHandler
	PongHandler
	OversizeHandler
	Prefetcher
}

// CompleteReplayHandler has every method that a replay socket calls.
type CompleteReplayHandler interface {
	ReplayHandler
	ReplayLimiter
	OversizeHandler
}
