package tree

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/kvcluster/kvcluster/indexer"
)

// ErrConfig is wrapped by every error that reports an invalid Config.
var ErrConfig = errors.New("invalid index configuration")

// Config configures an Index. The zero value is valid.
type Config struct {
	// Lanes is the number of lanes. The default (0) is one per entry of CPUs if that is set. Otherwise it is
	// an eighth of the usable CPUs, rounded up and at most 8, or up to 16 if ExpectedBytes needs them.
	Lanes int
	// ExpectedBytes is the size that the index may reach. Each lane holds at most Reserve.
	ExpectedBytes uint64
	// CPUs lists the CPU to which each lane is pinned, in lane order. If it is empty, lanes are pinned only
	// with Pin.
	CPUs []int
	// Pin chooses CPUs automatically if CPUs is empty. It stays within one NUMA node, and uses one hardware
	// thread of every core before it uses a second. It chooses again when the cpuset changes.
	Pin bool
	// NUMANode is the NUMA node from which Pin chooses. With -1, it is the node with the most CPUs that the
	// process may use.
	NUMANode int
	// RingWords is the maximum size of the ring between one writer and one lane, in 8-byte words. It must be a
	// power of two. The default (0) is 65,536. All rings share 32 MiB, so many writers get smaller rings.
	RingWords int
	// MemoryLimit is the memory target of the index in bytes; 0 means no limit. The index never drops blocks
	// itself. Above the limit, Stats.WantShed reports how many blocks the translators should drop (rule N8).
	MemoryLimit uint64
	// Reserve, LimboLimit, EvictionLog and OmitEngines apply to each lane; see LaneConfig.
	Reserve     uint64
	LimboLimit  uint64
	EvictionLog int
	OmitEngines bool
	// OnFault, if set, is called on the lane's goroutine when a frame puts its replica out of sync.
	OnFault indexer.FaultHandler
	// System is the root file system in which Pin reads the CPU topology from sys and proc. The default (nil)
	// is "/".
	System fs.FS
}

const (
	defaultRingWords = 1 << 16
	maxLanes         = 1 << 12
	// maxAutoLanes bounds the default: every query walks every lane.
	maxAutoLanes = 16
)

// Validate returns an error for the first invalid field. The error wraps ErrConfig.
func (c *Config) Validate() error {
	switch {
	case c.Lanes < 0 || c.Lanes > maxLanes:
		return fmt.Errorf("%w: %d lanes, want 0 to %d", ErrConfig, c.Lanes, maxLanes)
	case len(c.CPUs) > 0 && c.Lanes > len(c.CPUs):
		return fmt.Errorf("%w: %d lanes on %d CPUs", ErrConfig, c.Lanes, len(c.CPUs))
	case c.RingWords != 0 && (c.RingWords < 64 || c.RingWords&(c.RingWords-1) != 0):
		return fmt.Errorf("%w: ring of %d words, want a power of two from 64", ErrConfig, c.RingWords)
	}
	seen := map[int]bool{}
	for _, cpu := range c.CPUs {
		if cpu < 0 || seen[cpu] {
			return fmt.Errorf("%w: CPU %d", ErrConfig, cpu)
		}
		seen[cpu] = true
	}
	return nil
}

func (c Config) withDefaults() Config {
	if c.RingWords == 0 {
		c.RingWords = defaultRingWords
	}
	if c.System == nil {
		c.System = os.DirFS("/")
	}
	return c
}
