// Package encode writes engine event batches for mock engines, tests and conformance runs. Its output matches
// Python's msgspec: integers have minimal width, array events have every element, and map events omit
// optional keys whose value is nil.
//
//	live message   [topic][sequence, 8 bytes big-endian][payload]
//	payload        [ts, [event, ...], rank]              msgpack
//	array event    [tag, block_hashes, parent, token_ids, block_size, lora_id, ...]
//	map event      {"type": tag, "block_hashes": ..., ...}
//
// Append is pure and allocates only to grow dst. It does not validate its input. Each Format omits the fields
// that its engine does not support.
package encode
