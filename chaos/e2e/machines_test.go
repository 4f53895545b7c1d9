package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestCriticalMachine(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3, "--partitions=8")
	url := c.nodes["n1"].url
	c.awaitFaultTolerant()
	if text := c.succeeds("status", "--server", url); !strings.Contains(text, "cannot lose this machine") {
		t.Errorf("status on one machine:\n%s", text)
	}
	fired := expectAlerts(t, []string{url}, "KVClusterMachineCritical")
	c.start("n4", "--machine=b")
	await(t, 30*time.Second, func() string { return lacksProblem(t, url, "machine_critical", "n1, n2, n3 (the quorum)") })
	fired()
	c.start("n5", "--machine="+strings.Repeat("c", 253)) // the longest name of a Kubernetes node
	await(t, 30*time.Second, func() string {
		if lacksProblem(t, url, "machine_critical", "") == "" {
			return "one machine of three is critical"
		}
		return ""
	})
}
