package event

import (
	"bytes"

	"github.com/kvcluster/kvcluster/indexer"
)

// ParseMedium maps an engine's name for a storage medium to its tier, ignoring case. ok is false for an
// unknown name.
func ParseMedium(name []byte) (tier indexer.Tier, ok bool) {
	if string(name) == "GPU" {
		return indexer.Device, true
	}
	var buf [12]byte
	if len(name) > len(buf) {
		return 0, false
	}
	for i, c := range name {
		if c >= 'a' && c <= 'z' {
			c -= 'a' - 'A'
		}
		buf[i] = c
	}
	switch string(buf[:len(name)]) {
	case "GPU", "DEVICE":
		return indexer.Device, true
	case "CPU", "CPU_PINNED", "CPU_TIER1":
		return indexer.Host, true
	case "CPU_TIER2", "DISK", "NVME", "STORAGE", "FS":
		return indexer.Disk, true
	case "EXTERNAL", "NETWORK", "REMOTE", "SHARED", "OBJ":
		return indexer.External, true
	}
	return 0, false
}

// parseSpecKind returns SpecOther for every kind that is not known to be prefix-indexable.
func parseSpecKind(name []byte) SpecKind {
	switch string(name) {
	case "full_attention":
		return SpecFullAttention
	case "mla_attention":
		return SpecMLAAttention
	case "sink_full_attention":
		return SpecSinkFullAttention
	}
	return SpecOther
}

// locality is an event's locality field: whether the blocks are local to the engine.
type locality uint8

const (
	localityAbsent locality = iota
	localityLocal
	localityElsewhere // REMOTE or an unknown value
)

var local = []byte("LOCAL")

func parseLocality(name []byte) locality {
	if bytes.EqualFold(name, local) {
		return localityLocal
	}
	return localityElsewhere
}

// tag is the type of an event.
type tag uint8

const (
	tagNone tag = iota // the event has no type
	tagUnknown
	tagStored
	tagRemoved
	tagCleared
	tagTierCleared
	tagIgnored

	numTags
)

func parseTag(name []byte) tag {
	switch string(name) {
	case "BlockStored":
		return tagStored
	case "BlockRemoved":
		return tagRemoved
	case "AllBlocksCleared":
		return tagCleared
	case "TierBlocksCleared":
		return tagTierCleared
	case "Ignored":
		return tagIgnored
	}
	return tagUnknown
}

// parseEventType parses event_type, which Mooncake's master sends instead of a tag.
func parseEventType(name []byte) tag {
	switch string(name) {
	case "stored":
		return tagStored
	case "removed":
		return tagRemoved
	case "cleared":
		return tagCleared
	}
	return tagUnknown
}
