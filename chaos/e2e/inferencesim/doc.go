// Package inferencesim runs the proxy in front of llm-d-inference-sim, an engine model that this
// project did not write. Run it with `make bench NAME=inference-sim`.
package inferencesim
