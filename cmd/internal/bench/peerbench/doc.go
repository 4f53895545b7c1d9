// Package peerbench compares kvcluster with Dynamo's standalone indexer over sockets, and with smg's
// chain index on op lists.
package peerbench
