// Package routing assigns inference requests to engine ranks. Its front ends, the packages proxy and picker, move the
// bytes, and make the calls below. A request passes through five stages, one way:
//
//	parse     Call.Route       its route and key (call.go), body (body.go), fields, work and ranks (route.go)
//	score     Scorer.Score     the index's scores for its remembered prefix, its head or its tokens
//	book      Call.Next        the scheduler lists the ranks that health allows, and policy chooses one
//	          Call.Next        an engine that may have restarted must list the model again (scheduler/identify.go)
//	exchange  Attempt.Observe  the front end forwards it, and shows the response (attempt.go, trust.go)
//	account   Attempt.End      one Outcome feeds health, learning, metrics and reports (hits.go)
//	          Call.End         the request gets its line of the access log (accesslog.go)
//
// A retry repeats the last three. A failure of the tokenizer or the index only removes the scores:
// the request is then routed by its conversation, or by load.
//
// In the background, the watcher builds a fleet from the index's workers and the engines' model
// lists (watcher.go), the scheduler probes engines, routers share their load, conversations
// and adapters, and the reporter sends traffic and health to the index (report.go).
//
// # Packages
//
// Each imports only those below it. Start with policy for the choice, and with scoring for the use of the index.
//
//	scoring    what each rank caches of a request, with tokenizers and a memory of conversations
//	fleet      an immutable view of the ranks, and of the model names that select them
//	scheduler  the load and health of all ranks
//	upstream   what is known about one engine's HTTP server
//	engineapi  calls of vLLM's and SGLang's HTTP APIs
//	peers      the exchange with other routers
//	health     which ranks may receive requests
//	policy     the cost of each candidate
//	budget     the memory of request bodies
//	scan       JSON that passes by in chunks: responses, and forbidden fields of requests
//	request    a request's fields, the engines' dialects, and refusals
//	recent     a bounded map
//
// # Locking
//
// A fleet is immutable, and a Route with its attempts belongs to one goroutine. The load and health
// of all ranks lie behind the scheduler's mutex, which no other package can take. A request holds
// it to book, at its first token and at its end. The order is watcher, scheduler, peers. Every
// other mutex guards one cache or budget, and none is held during a call to an engine or the index.
package routing
