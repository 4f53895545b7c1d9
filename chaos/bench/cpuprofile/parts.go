// Package cpuprofile attributes the samples of a node's CPU profile to its components (parts).
package cpuprofile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/pprof/profile"
)

// Parts of a node's work, in the order in which a block passes through them.
const (
	partReceive   = "receive"   // engine sockets, sequencing and replay
	partDecode    = "decode"    // parsing engine batches
	partTranslate = "translate" // events to frames
	partForward   = "forward"   // sending and receiving frames: fan-out, links and their sockets
	partApply     = "apply"     // applying local and replicated frames to the index
	PartQuery     = "query"     // HTTP, search, lookups
	partControl   = "control"   // Raft, gossip and placement
	partRuntime   = "runtime"   // Go's scheduler and GC, if no other part is on the stack
)

var clusterParts = []string{partReceive, partDecode, partTranslate, partForward, partApply, PartQuery, partControl, partRuntime}

const modulePath = "github.com/kvcluster/kvcluster/"

// wholeStack lists function prefixes that classify a sample from any position on its stack. The first
// matching entry wins.
var wholeStack = []struct{ prefix, part string }{
	{"runtime/pprof.", ""}, // the measurement itself
	{"net/http/pprof.", ""},
	{modulePath + "router/server", PartQuery},
	{modulePath + "cluster/search", PartQuery},
	{"net/http.", PartQuery},
}

// innermost classifies the other samples by the innermost function that matches an entry.
var innermost = []struct{ prefix, part string }{
	{modulePath + "indexer/event", partDecode},
	{modulePath + "indexer/translate", partTranslate},
	{modulePath + "cluster/stream", partReceive},
	{modulePath + "indexer/ingest", partReceive},
	{modulePath + "cluster/replication/send", partForward},
	{modulePath + "cluster/replication/wire", partForward},
	{modulePath + "transport/link", partForward},
	{modulePath + "transport/zmtp", partForward},
	{modulePath + "transport", partReceive},
	{modulePath + "cluster/replication/receive", partApply},
	{modulePath + "indexer/blockhash", partTranslate},
	{modulePath + "indexer", partApply},
	{modulePath + "cluster", partControl},
	{modulePath, partControl},
	{"github.com/hashicorp/", partControl},
	{"go.etcd.io/", partControl},
}

// partOf returns the part of a stack, which lists the innermost function first. It returns "" for a
// sample that is not counted.
func partOf(stack []string) string {
	for _, w := range wholeStack {
		for _, fn := range stack {
			if strings.HasPrefix(fn, w.prefix) {
				return w.part
			}
		}
	}
	for _, fn := range stack {
		for _, p := range innermost {
			if strings.HasPrefix(fn, p.prefix) {
				return p.part
			}
		}
	}
	if len(stack) > 0 && strings.HasPrefix(stack[0], "runtime._ExternalCode") {
		return "" // threads that Go did not create
	}
	return partRuntime
}

// CountParts counts the samples of a profile by part.
func CountParts(raw []byte) (map[string]int64, error) {
	p, err := profile.ParseData(raw)
	if err != nil {
		return nil, fmt.Errorf("profile: %w", err)
	}
	out := map[string]int64{}
	for _, s := range p.Sample {
		var stack []string
		for _, location := range s.Location {
			for _, line := range location.Line {
				stack = append(stack, line.Function.Name)
			}
		}
		if part := partOf(stack); part != "" {
			out[part] += s.Value[0]
		}
	}
	return out, nil
}

// PartNames returns the parts in the order in which a block passes through them.
func PartNames() []string { return slices.Clone(clusterParts) }
