package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// The forms of events that several steps tell apart.

func deviceStore(ev *event.Event) bool {
	return ev.Kind == event.Stored && ev.Tier == indexer.Device
}

func fullStore(ev *event.Event) bool {
	full, _ := ev.SpecKind.PrefixIndexable()
	return full && deviceStore(ev) && ev.Group >= 0
}

func hashesEveryBlock(ev *event.Event) bool { return len(ev.Tokens) > 0 && !ev.Sparse }

// otherSize reports whether a store proves that its full-attention group lacks the registered block size.
func otherSize(ev *event.Event, blockSize uint32) bool {
	if !fullStore(ev) {
		return false
	}
	return ev.BlockSize > blockSize || ev.BlockSize < blockSize && len(ev.Hashes) > 1
}

// inside reports whether an event is a partial store of a further full-attention group.
func inside(ev *event.Event, g translate.Group, blockSize uint32) bool {
	return fullStore(ev) && ev.BlockSize < blockSize*uint32(max(g.Span, 1))/uint32(max(g.Split, 1))
}

// chunkForm reports whether an event has the form of LMCache's stores. Other connectors can use it too.
func chunkForm(ev *event.Event) bool {
	if ev.Tier != indexer.Host || ev.Kind != event.Stored || ev.Group >= 0 {
		return false
	}
	return len(ev.Hashes) == 1 && len(ev.Tokens) > 0 && len(ev.Tokens) == int(ev.BlockSize)
}

// maxChunk limits the number of blocks in an offload chunk.
const maxChunk = 1 << 14

// chunkBlocks returns the number of registered blocks that each hash of a store covers, if the store has
// chunks larger than a block, as LMCache's do. Otherwise it returns 0.
func chunkBlocks(ev *event.Event, blockSize uint32) int {
	n := ev.BlockSize / blockSize
	if ev.Tier == indexer.Device || ev.Placeholder || len(ev.Tokens) == 0 {
		return 0
	}
	if n < 2 || n > maxChunk || ev.BlockSize%blockSize != 0 {
		return 0
	}
	return int(n)
}

// incompleteOffload reports whether an event is a lower-tier store without tokens or without its namespace.
func incompleteOffload(ev *event.Event) bool {
	lowerStore := ev.Kind == event.Stored && ev.Tier != indexer.Device
	return lowerStore && (ev.Placeholder || ev.Keyless)
}

// sentEvents returns the number of the engine's events that a decoded one stands for.
func sentEvents(ev *event.Event) uint64 {
	if ev.Merged {
		return uint64(len(ev.Hashes))
	}
	return 1
}
