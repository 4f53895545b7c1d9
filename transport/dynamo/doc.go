// Package dynamo speaks the event plane and the TCP request plane of NVIDIA Dynamo 1.4 and later. Dynamo does
// not specify either; testdata has a recording of release 1.8.0.
//
// # Event plane
//
// Each rank of a worker binds a ZeroMQ PUB socket. A message holds several events, whose IDs count from 1 for
// one publisher ID. Events carry engine hashes and local hashes, and no tokens. ParseMessage and Decoder read them.
//
// # Request plane
//
// The caller sends a frame with a path, a request and an address of its own. The server acknowledges the frame,
// connects to that address, and sends the response there. Server and Caller are the two ends. Two calls matter:
//
//	frontend -> index    ParseQuery, Scores               which ranks hold a prompt
//	index    -> worker   RecoveryRequest, ParseRecovery   missed events, or a dump of the whole cache
//
// A dump can have gigabytes, so Response reads it while it arrives.
//
// A Decoder belongs to one goroutine. Server and Caller are safe for concurrent use.
package dynamo
