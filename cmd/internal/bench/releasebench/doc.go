// Package releasebench compares ingest CPU, query CPU and query latency with those of another
// kvcluster binary.
package releasebench
