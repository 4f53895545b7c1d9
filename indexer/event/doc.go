// Package event decodes the KV-cache event batches of inference engines into one normalised form. It
// supports vLLM (array and map events), SGLang (arrays, maps, bigrams), TensorRT-LLM streaming and the
// Mooncake master. Package encode writes the same formats for mock engines, and package enginehash computes
// the block hashes that engines send.
//
// ParseLive or ParseReplay extracts the payload from a message. Decoder.Decode then reads the envelope,
// collects the fields of each event, and finally validates and normalises the event. The package does not
// open sockets, check the order of batches or hash tokens. It has no locks: one goroutine at a time may use
// a Decoder.
//
// # Wire
//
//	live message    [topic][sequence, 8 bytes big-endian][payload]        ParseLive
//	replay reply    the same, or without the topic; end: empty payload    ParseReplay
//	payload         msgpack array [ts, [event, ...], rank], or a map of the same
//	event           array [tag, block_hashes, ...] or map {"type": tag, ...}; a batch
//	                may mix both forms
//
// # Memory
//
// A Batch points into the decoder's arenas, which are reused:
//
//	events  | Event | Event | Event |
//	            |  \_ Hashes, Tokens, Extra: windows of
//	hashes  |h h h h|h|h h h ...
//	tokens  |t t t t t t t t t|t t t ...
//
// When an arena is full, it allocates a larger buffer, and earlier slices keep pointing into the old one.
// After a few batches, decoding no longer allocates. Strings are interned in bounded tables and may be
// retained.
//
// Decoder.Announce reports an event's hashes before the batch is fully decoded. Tokens are most of a batch,
// so the caller has time to prefetch the memory for its hash lookups.
//
// With DecoderConfig.MergeRemovals, a series of removals that differ only in their one hash is parsed once.
//
// # Rules
//
//   - Each length is checked against the remaining bytes before any allocation or loop.
//     Nesting is bounded, and the decoder does not recurse.
//   - A payload with malformed msgpack is rejected as a whole, wherever the error is.
//   - A well-formed but unusable event (wrong field type, unknown tag, foreign owner, ...)
//     is skipped and counted by reason. Other events in the batch are unaffected.
//   - For every field, nil is equivalent to absent.
//   - The functions that read a single field report only that the value was unexpected.
//     The function skip then checks the value's structure, so one place decides between
//     rejecting the payload and skipping the event.
package event
