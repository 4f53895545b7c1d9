package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// Four nodes spread one system prompt without an operator. The leader is killed while the
// partition widens; then an ingest node, which is also an owner of its stripes.
func TestStripingSurvivesKills(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const nodes = 4
	flags := []string{"--stripe-from", "1000", "--copy-rate", "100K"} // the move lasts long enough to be seen
	c := startCluster(t, nodes, flags...)
	requests, err := trace.Generate(trace.DefaultGenerate(100))
	if err != nil {
		t.Fatal(err)
	}
	x := feed(t, c, mockengine.Config{Workers: 16, BlockSize: 16, Capacity: 2048, Trace: requests, Speedup: 2})
	status := func(url string) api.Status {
		st := api.Status{Cluster: &api.Cluster{}}
		call(t, "GET", url+"/status", nil, &st)
		return st
	}
	restart := func(name string) {
		c.kill(name)
		await(t, 60*time.Second, func() string {
			if m := c.members()[name]; m.Alive || m.Sources > 0 {
				return name + " has not failed over"
			}
			return ""
		})
		c.start(name, flags...)
	}
	awaitSpread := func() {
		c.awaitBalanced(nodes)
		await(t, 90*time.Second, func() string {
			if st := status(c.anyURL()).Cluster; st.Striped != 1 || st.Changes > 0 || st.Unready > 0 || st.Balance > 1.25 {
				return fmt.Sprintf("%+v", *st)
			}
			return ""
		})
	}

	await(t, 90*time.Second, func() string {
		var shards api.Shards
		call(t, "GET", c.anyURL()+"/shards", nil, &shards)
		widens := func(c api.Change) bool { return len(c.Moves[0].Stripes) > 0 }
		if !slices.ContainsFunc(shards.Changes, widens) && !slices.ContainsFunc(shards.Partitions, api.Partition.Striped) {
			return "no partition is being striped"
		}
		return ""
	})
	restart(c.findMember(func(m memberView) bool { return m.Role == "leader" }))
	awaitSpread()
	restart(c.maxNonLeader(func(m memberView) int { return m.Sources }))
	x.fleet.Finish()
	awaitSpread()
	x.settle()

	for _, url := range c.urls() {
		if st := status(url); st.Index.Held.Total() == 0 || st.Cluster.OwnersPerQuery < 1.5 {
			t.Errorf("%s holds %v and asks %v owners per query", url, st.Index.Held, st.Cluster.OwnersPerQuery)
		}
	}
	if _, body := call(t, "GET", c.anyURL()+"/metrics", nil, nil); !strings.Contains(body, "\nkvcluster_striped_partitions 1\n") {
		t.Error("/metrics does not report the striped partition")
	}
}
