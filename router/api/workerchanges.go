package api

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
)

// A caller that polls RoutingView can ask for only the part of the list that has changed. The workers are divided into
// buckets by their IDs. The caller sends a digest of each bucket, and gets the workers of those that differ. Any node
// can respond, because none remembers the caller.
const (
	// KnownWorkersHeader holds WorkerChanges.Digests of the caller's list. Any other value asks for all buckets.
	KnownWorkersHeader = "X-Kvcluster-Known-Workers"
	// WorkerChangesType is the media type of WorkerChanges.
	WorkerChangesType = "application/vnd.kvcluster.workers+json"

	workerBuckets = 256
)

// WorkerChanges is the response to a request for RoutingView with KnownWorkersHeader.
type WorkerChanges struct {
	// Digests is WorkerDigests.String of the whole list.
	Digests string `json:"digests"`
	// Workers replace all workers of the buckets whose digests differ from the request's. They are ordered by ID.
	Workers []Worker `json:"workers"`
}

// WorkerDigests has a digest for each bucket of a worker list. The zero value describes the empty list.
type WorkerDigests [workerBuckets]uint32

// Add includes a worker, given the digest of all that the list says about it.
func (d *WorkerDigests) Add(instance ID, digest uint32) { d[bucketOf(instance)] += digest }

// Differ reports whether two lists differ in the bucket of a worker.
func (d *WorkerDigests) Differ(other *WorkerDigests, instance ID) bool {
	bucket := bucketOf(instance)
	return d[bucket] != other[bucket]
}

func bucketOf(instance ID) uint32 { return crc32.ChecksumIEEE([]byte(instance)) % workerBuckets }

// String returns the digests in little-endian order, as base64.
func (d *WorkerDigests) String() string {
	var raw []byte
	for _, digest := range d {
		raw = binary.LittleEndian.AppendUint32(raw, digest)
	}
	return base64.StdEncoding.EncodeToString(raw)
}

// ParseWorkerDigests decodes the result of WorkerDigests.String. It returns nil for any other text.
func ParseWorkerDigests(text string) *WorkerDigests {
	d := new(WorkerDigests)
	raw, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(raw) != 4*len(d) {
		return nil
	}
	for i := range d {
		d[i] = binary.LittleEndian.Uint32(raw[4*i:])
	}
	return d
}
