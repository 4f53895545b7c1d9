// Package releasebench compares ingest CPU, query CPU and query latency with those of another
// kvcluster binary.
//
// The row models also compares each kind of model (kinds.go) and each dialect (dialects.go) with a plain model
// on the same binary. For each size of cluster and fleet:
//
//  1. A reference cluster gets a plain fleet. Each kind gets a cluster of each binary. All have default settings.
//     Caches fill until they evict, and a cluster of several nodes stripes the system prompt's partition.
//  2. Groups of 100 workers serve requests without pauses. That gives the CPU per block operation.
//  3. Five workers serve a conversation of a fixed length, which gives 15 prompts of the same lengths in all fleets.
//     One client sends them to the nodes in turn, one at a time. Afterwards it checks every worker's score in
//     every response that is not partial.
//
// The runs of the reference, this binary and the baseline are interleaved, and their idle CPU is subtracted.
// The kind full differs from the reference only by noise.
//
// A query is compared with the plain query that has the same form of request and lists as many workers. Dialects
// that list all workers differ in their bytes per worker. For those, the plain cost is scaled to the same bytes,
// along the line through the plain queries with and without top_k.
//
// The row queries (queries.go) loads fleets in the same way, and compares each size with the smallest. Its default
// client is that of the routers, with eight queries at a time (router.go).
package releasebench
