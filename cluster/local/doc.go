// Package local provides Node, which connects the replicated state, the ingest of the streams that are
// assigned to this node, and the local index.
//
//	cluster/state    the replicated state machine (pure)
//	cluster/stream   turns engine events into frames
//
// In a multi-node cluster, a Node also has a Spread: the fanout that sends its frames to all owners, and
// the owner that holds its replicas. Package member assembles these. A standalone node has a local log
// (SoloLog) and no Spread. HTTP and prompt hashing belong to package server.
//
// # Path of a command
//
// A Node never changes ownership by itself. Every change, such as a registration, is a command that is
// proposed to the Log, in a batch with concurrent ones if possible. The committed result comes back as an
// immutable state.View. The Node passes each view first to the fanout and then to ingest.
//
// # Concurrency
//
// Node is safe for concurrent use. The current view is an atomic pointer, and one mutex serializes the
// handling of views. Commands from ingest run on background goroutines, so its loops never wait for the log.
package local
