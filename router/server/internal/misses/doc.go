// Package misses finds out why prompts miss the caches, and what other capacities would gain.
//
//	observe   observer.go  Every node counts what its queries found, and samples their blocks by hash.
//	sketch    sketches.go  It adds hashes that do not depend on their position, of the tokens or from a router.
//	follow    follow.go    It reads the index again for some prompts that missed, to see whether a worker stores them.
//	exchange  meter.go     Each second, it sends all that to the model's keeper: one node, chosen by the model's name.
//	classify  model.go     The keeper looks each sample up in the model's history (history.go), and adds
//	                       the outcome to a window (tally.go). It also follows the workers' fill and restarts (caches.go).
//	compare   anchors.go   It looks the sketches up in a table of all its models, and finds out which text has moved
//	                       (comparison.go) and what clients do to move it (changes.go).
//	report    report.go    It turns the window and the routers' counts into shares and a curve, compares the missed
//	                       share with the usual one (usual.go), and sends the result to all nodes.
//	advise    advice.go    The node that is asked names the cause.
//
// Held tokens are counted exactly. Samples only divide the missed ones among their causes, and give reuse distances,
// as in SHARDS (Waldspurger et al., FAST '15). A block of level n is one of 2^n, so a higher level thins the samples
// without bias, and every node samples the same blocks.
//
// All of it is soft state, and holds only hashes. No query waits for another node or for the keeper's work.
package misses
