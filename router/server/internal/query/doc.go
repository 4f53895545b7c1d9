// Package query takes a query from its body to its response. Package server admits the request, and calls the stages.
//
//  1. Parse. Request.Parse reads the fields that a route's Body accepts, and Resolve determines the dialect. Each route
//     then has one method, such as TokenQuery, that validates the fields and returns what they ask for. Registrations
//     and the other commands share these fields and dialects, so they are parsed here too.
//  2. Score. A request borrows a Scorer from the Pool, and calls Begin, Score and End. Score hashes the prompt, reads
//     the index once through a Searcher, and maps the slots of the result to ranks. The index computes the final
//     scores. This package decides only which of them are credited, and whether that makes the response partial.
//  3. Write. A Writer appends the scores in the client's dialect. It writes by hand, because a response may list
//     thousands of workers, and allocates nothing per worker.
//
// Explain describes which blocks of a prompt one rank holds, and why its score ends where it does. Unlike a query, it
// reads the index block by block.
//
// The files of each stage:
//
//	parse     request.go, fields.go, query.go; commands.go and profile.go for the other routes
//	score     searcher.go, scorer.go, collect.go; board.go, roster.go and names.go hold the result;
//	          behind.go and doubts.go mark it; hints.go adds a peer's dump, and sources.go the ranks to pull from
//	write     response.go; dynamo.go, compact.go, mooncake.go and conductor.go for the dialects
//	explain   explain.go, explanation.go
package query
