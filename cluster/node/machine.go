package node

import (
	"fmt"
	"os"
	"strings"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// maxMachine leaves space for the rest of a node's gossip metadata.
const maxMachine = 63

// machineName returns the name of this machine as a failure domain, or "". The default is from the kernel's boot ID,
// which containers share with their host, and which copies of one disk image do not share.
func machineName(configured string) string {
	configured = state.CanonicalMachine(configured)
	if configured == "" {
		id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, the address stands in
		return string(id[:min(len(id), 13)])
	}
	if len(configured) > maxMachine { // the name of a Kubernetes node may be
		configured = fmt.Sprintf("%s-%08x", configured[:maxMachine-9], uint32(xxh3.HashString(configured)))
	}
	return strings.ToValidUTF8(configured, "?")
}
