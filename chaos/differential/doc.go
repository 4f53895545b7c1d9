// Package differential feeds random streams of engine events through a translator into an index, and
// compares every score with the test oracle in chaos/model.
//
//	engines --events--> translator --frames--> index --scores--\
//	   \-----events--------------------------> model --scores---= equal?
//
// Streams are valid, which means that an engine could send them. A store's parent is a block that the
// engine holds, a removal names only held blocks, and an engine hash identifies one path. The Lossy and
// ContentOnly modes break these rules deliberately.
//
// Run and OpList use one goroutine. Soak runs concurrent writers and readers.
//
// # Pool
//
// Prompts consist of shared levels: system prompts x documents x turns. The last document is four times
// as long as the others, and each turn includes the previous ones. Decode blocks have only a few distinct
// contents, so that workers race to append the same block.
//
// # Operations, in percent of all
//
//	40  stores: new blocks, a hole, a hole and its descendants, or with duplicates;
//	    30% are split into two chained events
//	12  decode blocks
//	42  removals: suffix 35%, prefix 15%, one block 20%, random subset 30%; in forward,
//	    reverse or random order; 15% span two prompts
//	 3  clears
//	 2  a rank ends; 1 a worker ends with all its ranks; half of them restart with
//	    the same slot ID, half with another one
//
// # Checks
//
// A quiet point is a moment at which the index has applied all frames. After every operation, or only at
// quiet points, a run compares the scores and tier walks of several prompts. At intervals it also compares
// all prompts, the index's dump with the model's claims, and the counters. The translator's state of each
// hash is checked after every step. A failing stream is shrunk to a minimal valid one and printed as
// Go-like text.
package differential
