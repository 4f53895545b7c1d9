package policy

// AdapterState says what a candidate must do before it can use a request's LoRA adapter.
type AdapterState uint8

const (
	// AdapterReady means that it has the adapter loaded, that the request needs none, or that nothing is known.
	AdapterReady AdapterState = iota
	// AdapterAbsent means that it must load the adapter.
	AdapterAbsent
	// AdapterBlocked means that it must also wait, because requests in flight use all its adapter slots.
	AdapterBlocked
)
