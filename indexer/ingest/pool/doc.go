// Package pool tracks the objects of a Mooncake pool, and decides which blocks an engine could load from it.
//
// An object's key has a block's engine hash, the model's name, and a part: the rank, layers and cache group whose
// data it holds. A block is loadable if the pool has every part that an engine needs, under this model's name.
//
//	key.go        the forms of vLLM's and SGLang's keys
//	names.go      which names fit this model
//	layouts.go    the names that exist, and which of their objects are tracked
//	parts.go      which parts belong together
//	ranks.go      the ranks that an engine has, even while the pool lacks their objects
//	choice.go     the rule that says which layout and parts count
//	table.go      a row of bits for each hash
//	inventory.go  the master's events
//	listing.go    its list of keys, merged with the events that arrive meanwhile
//	probe.go      the requests that replace the list for the tenants that it omits
//	suspects.go   those tenants' objects that may be gone
//	master.go     the master's HTTP API
//	rpc.go        its RPC port, which answers the requests
//	problems.go   why the choice may be wrong or incomplete, as doubts and warnings
//
// The inventory serves no query. Ingest's healing claims its loadable blocks in the index once their tokens are known.
// One goroutine uses an Inventory.
package pool
