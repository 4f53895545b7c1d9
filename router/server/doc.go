// Package server serves a node's HTTP API.
//
// One server implements the API of NVIDIA Dynamo's standalone KV indexer and the three generations of
// Mooncake's KV-indexer API, so that clients of either work unchanged. The request selects the dialect:
// model_name selects Dynamo's, model or modelname selects Mooncake's, and a msgpack body selects that of
// Mooncake's newest conductor. docs/api.md has the rules, including the cases that the originals leave open.
//
// The server holds no index state and never opens an engine's socket. It reaches its node only through the
// Cluster interface, which provides the worker catalog, searchers, commands and status.
//
// # Requests
//
// A request is routed in call.go, by the table in router.go, and its token is checked in guard.go.
// query.go shows a query's way through the stages of internal/query: its body, which body.go has admitted and read, is
// parsed, its prompt is scored, and the response is written. Once the pools are warm, no stage allocates in proportion
// to the prompt or to the number of workers.
//
// DESIGN.md lists the other files by job.
//
// # Concurrency
//
// Each request runs on its own net/http goroutine, which owns the pooled call, request and searcher. A gate
// admits the queries (admission.go), and requestMemory bounds the large bodies and their bytes. Queries read an
// immutable catalog view. Each mutable part of a Router has its own mutex or is atomic.
package server
