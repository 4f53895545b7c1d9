package api

import (
	"fmt"
	"strconv"
	"strings"
)

// ClusterHeader holds a cluster ID. A member sets it in every response. In a request it is optional, and a member
// of another cluster responds with status 421 and does nothing.
const ClusterHeader = "X-Kvcluster-Cluster"

// CatalogHeader holds the Raft index of the latest change of the workers that a node has applied. A query response
// reflects a /register or /unregister call if its index is at least that of the call's response.
const CatalogHeader = "X-Kvcluster-Catalog"

// BlockSizeHeader lets a client send hashes in place of a prompt's tokens.
//
// A query response has it while the local hashes of blocks of that size give the same scores as the tokens, and the
// node needs the tokens for nothing else.
//
// In a request to /query_by_hash, it names the block size of the hashes. If the node would not set that value, it
// responds with status 412. The client must send the tokens unless the response repeats the value.
const BlockSizeHeader = "X-Kvcluster-Block-Size"

// WholePromptHeader carries a WholePrompt as "MATCHED/BLOCKS". It changes Matches, and no score.
const WholePromptHeader = "X-Kvcluster-Whole-Prompt"

// WholePrompt describes a prompt of which a query has only the beginning. The zero value means that it has all.
type WholePrompt struct {
	Blocks  uint32
	Matched uint32 // that the client expects on a rank which holds the whole beginning
}

// String returns the value of WholePromptHeader.
func (w WholePrompt) String() string {
	return strconv.FormatUint(uint64(w.Matched), 10) + "/" + strconv.FormatUint(uint64(w.Blocks), 10)
}

// ParseWholePrompt returns the zero value for an absent or invalid header, which must not fail a query.
func ParseWholePrompt(header string) WholePrompt {
	first, second, ok := strings.Cut(header, "/")
	if !ok {
		return WholePrompt{}
	}
	matched, errMatched := strconv.ParseUint(first, 10, 32)
	blocks, errBlocks := strconv.ParseUint(second, 10, 32)
	if errMatched != nil || errBlocks != nil || matched > blocks {
		return WholePrompt{}
	}
	return WholePrompt{Blocks: uint32(blocks), Matched: uint32(matched)}
}

// PackedQuery is the media type of a binary body for POST /query and /query_by_hash:
//
//	length of the JSON object in bytes: u32
//	the JSON object, without token_ids or block_hashes
//	token_ids: u32 each, or block_hashes: u64 each, to the end of the body
//
// Integers are little-endian. A node that accepts it lists it in the Accept-Post header of its
// responses to queries; other nodes respond to it with 415.
const PackedQuery = "application/vnd.kvcluster.packed"

// SketchHeader carries hashes of a prompt that do not depend on their position, from which Misses recognizes a
// rewritten history. Proxies and pickers send it. Its format is private to them.
const SketchHeader = "X-Kvcluster-Sketch"

// HeldBeforeHeader carries a HeldBefore as "DEVICE,HOST,DISK,POOL". It changes Matches and Misses, and no score.
const HeldBeforeHeader = "X-Kvcluster-Held-Before"

// HeldBefore is the leading blocks of a prompt that the index held when the prompt was routed: on a device, and then
// with host memory, disks and pools. A client that sends the prompt only after an engine has received it states them,
// and names no candidates.
type HeldBefore [4]uint32

// String returns the value of HeldBeforeHeader.
func (h HeldBefore) String() string { return fmt.Sprintf("%d,%d,%d,%d", h[0], h[1], h[2], h[3]) }

// ParseHeldBefore reports whether a header is valid. An invalid one must not fail a query.
func ParseHeldBefore(header string) (h HeldBefore, ok bool) {
	for i := range h {
		field, rest, more := strings.Cut(header, ",")
		blocks, err := strconv.ParseUint(field, 10, 32)
		if err != nil || more != (i < len(h)-1) || i > 0 && uint32(blocks) < h[i-1] {
			return HeldBefore{}, false
		}
		h[i] = uint32(blocks)
		header = rest
	}
	return h, true
}
