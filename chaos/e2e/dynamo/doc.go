// Package dynamo tests kvcluster dynamo end to end. CI runs it with mock workers. `make test-dynamo` runs it with
// Dynamo's own frontend, mockers and indexer, and with each kind of discovery.
package dynamo
