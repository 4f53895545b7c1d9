// Package trace provides request traces, which give the arrival time and the prompt of each request, so that
// mock engines and benchmarks can play the same traffic.
//
// A trace is a list of requests in file order. A prompt is a list of IDs, one for each TokensPerID tokens
// (512 in the public Mooncake traces). Equal IDs mean equal tokens, so prompts that begin with the same IDs
// share a prefix. AppendTokens derives the tokens from the IDs.
//
// Read loads a trace from a JSONL file. Generate creates one of the same shape from a seed, with shared
// system prompts, multi-turn sessions, long tails and Poisson arrivals. Scale lengthens a trace's prompts,
// and Duplicate adds disjoint copies. Summarise computes statistics, for comparing two traces.
//
// The package is independent of engines, block sizes and indexes. It infers no sessions that a file does not
// state, unless the caller uses InferSessions.
//
// File format, one JSON object a line, unknown fields ignored, blank lines skipped:
//
//	{"timestamp": 27482, "input_length": 6955, "output_length": 52, "hash_ids": [46, 47]}
//	{"delay": 250, "input_length": 6955, "output_length": 52, "hash_ids": [46, 47], "session_id": "a"}
//
// timestamp and delay are milliseconds. A delay is relative to the previous row, or to the previous row of
// the same session if there is one. session_id is a number or a string, and a row without one is a
// single-turn session. A trace that begins later than one second is shifted to begin at 0.
//
// If no later row of any session begins like its predecessor, each is a turn's new input, as in AIPerf. Read then
// puts the session's earlier prompts and responses before it.
package trace
