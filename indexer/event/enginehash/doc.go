// Package enginehash computes the block hashes that engines put into their events.
// Ingest uses them to identify blocks whose store event it missed. Mock engines use them to publish the
// same hashes as real engines. The functions are pure; VLLM and SGLang values reuse a buffer and are not safe
// for concurrent use.
//
//	vLLM    digest(i) = SHA-256(canonical CBOR of [digest(i-1), [tokens], keys])
//	        digest(-1) = SHA-256(CBOR of the seed as text); on the wire the digest's
//	        LAST 8 bytes, big-endian, unsigned. That is the algorithm
//	        sha256_cbor; the default, sha256, pickles the same tuple (AppendPickled).
//	SGLang  digest(i) = SHA-256(digest(i-1), tokens as u32 little-endian); the first
//	        page has no prior digest, or uses SaltDigest; on the wire the FIRST 8 bytes,
//	        big-endian, as int64 (here bit-cast to u64).
//	LMCache hash(i) = the first 8 bytes of H((hash(i-1), (tokens), ())), where H is a
//	        ChunkAlgorithm.
package enginehash
