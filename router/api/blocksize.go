package api

// BlockSizeHeader lets a client send hashes in place of a prompt's tokens.
//
// A query response has it while the local hashes of blocks of that size give the same scores as the tokens, and the
// node needs the tokens for nothing else.
//
// In a request to /query_by_hash, it names the block size of the hashes. If the node would not set that value, it
// responds with status 412. The client must send the tokens unless the response repeats the value.
const BlockSizeHeader = "X-Kvcluster-Block-Size"
