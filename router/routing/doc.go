// Package routing assigns inference requests to engine ranks. A router is a process that runs this package behind one
// of two front ends: the proxy, which forwards requests itself, or the picker, which tells a gateway where to send them.
// The front ends move the bytes, and make the calls below. A request passes through five stages:
//
//	parse     Call.Route       classify the path (call.go), screen the body (body.go), find the model's ranks (route.go);
//	                           find the tenant and its priority, and cap the engine's own priority (priority.go)
//	score     Scorer.Score     ask the index what each rank caches of the prompt
//	book      Call.Next        the scheduler lists the ranks that health allows, and the policy chooses one;
//	                           while they are full, the queue holds the request and decides its turn (queueing.go);
//	                           an engine that may have restarted must list the model again (scheduler/identify.go)
//	                           if another rank holds more of the prompt, that rank becomes the source (scheduler/pulls.go)
//	          Attempt.Headers  the attempt says what to send to its rank, such as the source's address (outgoing.go)
//	exchange  Attempt.Observe  the front end forwards the request, and shows the response (attempt.go, trust.go)
//	account   Attempt.End      one Outcome feeds health, learning, metrics and reports (hits.go)
//	          Call.End         the request gets its line of the access log (accesslog.go), and ends its span (spans.go)
//
// A Call is the HTTP request, and its Route holds the result of the first two stages. Each Attempt is one pass through
// the last three, so a retry is a new Attempt, also after an engine's death (resend.go). A failure of the tokenizer or
// the index only removes the scores: the request is then routed by its conversation, or by load.
//
// A target is a rank as the fleet lists it. A booking counts a request in a rank's load until the attempt ends. A
// conversation is a series of requests, its turns, each of which begins like the one before. Its home is the rank that
// served the last turn. Peers, or replicas, are the other routers of the same routing group.
//
// In the background, the watcher builds a fleet from the index's workers and the engines' model
// lists (watcher.go), the scheduler probes engines, routers share their load, conversations
// and adapters, and the reporter sends traffic and health to the index (report.go).
//
// # Packages
//
// Each package imports only those below it. Start with policy for the choice, and with scoring for the use of the index.
//
//	scoring    what each rank caches of a request, with tokenizers and a memory of conversations
//	fleet      an immutable view of the ranks, and of the model names that select them
//	scheduler  the load and health of all ranks
//	upstream   what is known about one engine's HTTP server
//	engineapi  calls of vLLM's and SGLang's HTTP APIs
//	peers      the exchange with other routers
//	health     which ranks may receive requests
//	tenancy    a request's tenant, priority and deadline
//	queue      the requests that wait for a rank, and their order
//	policy     the cost of each candidate
//	budget     the memory of request bodies
//	scan       JSON that passes by in chunks: responses, and forbidden fields of requests
//	request    a request's fields, the engines' dialects, and refusals
//	recent     a bounded map
//
// # Locking
//
// A fleet is immutable, and a Route with its attempts belongs to one goroutine. The queues, and the load
// and health of all ranks, lie behind the scheduler's mutex, which no other package can take. A request holds
// it to book, at its first token and at its end. The lock order is watcher, scheduler, peers. Every
// other mutex guards one cache or budget, and none is held during a call to an engine or the index.
package routing
