// Package mockengine simulates inference engines. Its workers have a prefix cache, publish real
// event batches over real or in-memory sockets, register themselves, and can inject faults.
//
// A Fleet is built from a Config, opened on a transport.Network and run. Its traffic is a trace
// (package trace) that a Plan spreads over the
// workers. One goroutine runs each (instance, rank).
//
//	trace --> Plan --> scheduler (trace time) --> batch --> encoder --> transport.Publisher
//	                     pool, host pool            `--> Sink (normalised records)
//
// A worker handles a request as follows:
//
//   - Admission pins the longest resident prefix of complete blocks and reserves all
//     other blocks of prompt and answer. It evicts the least recently released blocks,
//     and lists them in one removal event before the allocation.
//   - Blocks become visible when they are computed. Neighbouring new blocks form one
//     store event; a block that is visible as another copy breaks it: duplicates take
//     capacity and send nothing. At least one token of a prompt is always computed.
//   - Decoding stores single blocks as they fill. SGLang stores what a request has
//     generated in one piece at its end, and holds such events back for 40 decode steps
//     or until a prefill is reported.
//   - A finished request releases its blocks tail first. With duplicates, the removal
//     is sent when the last copy goes.
//   - With a host tier every computed block is copied there while there is room; the
//     device copy goes first, the host copy last; blocks found on the host are loaded
//     back, which is a store on the device.
//   - With Config.Window or Config.Mamba, a hit ends at a checkpoint of a second cache group.
//     A request leaves one at the end of its prompt, and one where it left the cached
//     full-attention blocks. So only the third prompt with a shared prefix reuses it.
//   - All events of one scheduler step are one batch.
//
// Every run without faults has two invariants: replaying the Sink's records gives
// exactly Contents, and Depths is what an exact index must answer. Truth is kept in
// path keys (rolling hashes of local hashes), so it depends on no engine hash.
//
// A Fleet only generates events, so it computes at constant rates. A Server takes requests over
// HTTP and slows down with load (package enginemodel). Neither preempts requests.
// Servers in a PullNetwork load prefixes from each other's host tiers.
package mockengine
