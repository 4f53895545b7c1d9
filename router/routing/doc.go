// Package routing assigns inference requests to engine ranks. The proxy and the Envoy endpoint
// picker are its front ends. A request passes through five stages, one way:
//
//	parse     Call.Route       its route and key (call.go), body (budget, scan), fields and work (request) and ranks (fleet)
//	score     Scorer.Score     the index's scores for its remembered prefix or its tokens (scoring)
//	book      Route.Next       the scheduler lists the ranks that health allows, and policy chooses one
//	exchange  Attempt.Observe  the front end forwards it, and shows the response to package scan
//	account   Attempt.End      one Outcome feeds health, learning, metrics and reports (hits.go)
//
// A retry repeats the last three. A failure of the tokenizer or the index only removes the scores:
// the request is then routed by its conversation, or by load.
//
// In the background, the watcher builds a fleet from the index's workers and the engines' model
// lists (watcher.go, upstream), the scheduler probes engines, replicas share their load, conversations
// and adapters (peers), and the reporter sends traffic and health to the index (report.go).
//
// # Locking
//
// A fleet is immutable, and a Route with its attempts belongs to one goroutine. The load and health
// of all ranks lie behind the scheduler's mutex, which no other package can take. A request holds
// it to book, at its first token and at its end. The order is watcher, scheduler, peers. Every
// other mutex guards one cache or budget, and none is held during a call to an engine or the index.
package routing
