// Package driver assigns the requests of a trace to workers. It can reproduce every prompt, so that a test
// can query an index for any of them after a run.
//
// A Plan is a pure function of the trace and its Config: workers, seed, stickiness, and the share of
// requests with a LoRA adapter or a cache salt. Prompts are regenerated from the trace's IDs rather than
// stored, and generated tokens come from a hash of the request's number. A Recorder tracks which requests
// were actually issued.
//
// The package does no I/O and reads no clock.
package driver
