package api

// PackedQuery is the media type of a binary body for POST /query and /query_by_hash:
//
//	length of the JSON object in bytes: u32
//	the JSON object, without token_ids or block_hashes
//	token_ids: u32 each, or block_hashes: u64 each, to the end of the body
//
// Integers are little-endian. A node that accepts it lists it in the Accept-Post header of its
// responses to queries; other nodes respond to it with 415.
const PackedQuery = "application/vnd.kvcluster.packed"
