package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The nodes see a machine of 64 GiB without a cgroup's limit, on which an engine starts later.
func TestDefaultBudgetFollowsOtherProcesses(t *testing.T) {
	testtier.System.Require(t)
	const mib = 1 << 20
	meminfo := filepath.Join(t.TempDir(), "meminfo")
	setAvailable := func(bytes int) {
		if err := os.WriteFile(meminfo, fmt.Appendf(nil, "MemTotal: %d kB\nMemAvailable: %d kB\n", 64<<20, bytes>>10), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	setAvailable(1024 * mib)
	c := startChosenBinary(t)
	c.wrap = rig.MockCgroup(t.TempDir()).Command("sh", "-c", `mount --no-mtab --bind "$0" /proc/meminfo && exec "$@"`, meminfo)
	c.start("default")
	c.start("given", "--memory-budget", "900M")
	for _, available := range []uint64{1024 * mib, 400 * mib, 1024 * mib} {
		setAvailable(int(available))
		await(t, 30*time.Second, func() string {
			members := c.members()
			following, given := members["default"].Load, members["given"].Load
			if following == nil || given == nil {
				return "a load is unknown"
			}
			if following.MemoryBudget < available || following.MemoryBudget > available+200*mib || given.MemoryBudget != 900*mib {
				return fmt.Sprintf("with %d MiB available, the budgets are %d and %d MiB", available/mib, following.MemoryBudget/mib, given.MemoryBudget/mib)
			}
			return ""
		})
	}
}
