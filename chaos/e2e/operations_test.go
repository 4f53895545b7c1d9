package e2e

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

// A zone is named until a node in a third zone replaces one of its two. The replaced node's series end.
func TestCriticalZoneAndReplacedNode(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 1, "--zone=a", "--partitions=8")
	url := c.nodes["n1"].url
	c.start("n2", "--zone=a")
	fired := expectAlerts(t, []string{url}, "KVClusterZoneCritical")
	c.start("n3", "--zone=b")
	c.awaitBalanced(3)
	await(t, 30*time.Second, func() string { return lacksProblem(t, url, "zone_critical", `"a" (the quorum)`) })
	fired()
	c.start("n4", "--zone=c")
	await(t, 30*time.Second, func() string {
		if lacksProblem(t, url, "zone_critical", "") == "" {
			return "one zone of three is critical"
		}
		return ""
	})
	if code, output := c.runCommand("leave", "n2", "--server", url); code != 0 {
		t.Fatal(output)
	}
	await(t, 30*time.Second, func() string {
		text := scrape(t, url)
		ids := regexp.MustCompile(`peer_id="\w+"`).FindAllString(text, -1)
		ids = slices.Compact(slices.Sorted(slices.Values(ids)))
		if len(ids) != 2 {
			return fmt.Sprint("the leader has series for ", ids)
		}
		return regexp.MustCompile(`.*"n2".*`).FindString(text)
	})
}

// Streams beyond the limit on open files wait with the reason, and start when others end.
func TestMoreWorkersThanDescriptors(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const limit, workers = 200, 220
	bin, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	engine, err := newSockets(t).NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:0", ReplayEndpoint: "tcp://127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	var streams, replays []string
	for i := range workers {
		streams, replays = append(streams, fmt.Sprint(i, "=", engine.Endpoint())), append(replays, fmt.Sprint(i, "=", engine.ReplayEndpoint()))
	}
	l := rig.Launcher{Command: []string{"sh", "-c", fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, limit), bin}, Dir: t.TempDir()}
	n, err := l.Start(t.Context(), "n1", "--loops=1", "--block-size=16", "--workers", strings.Join(streams, ","), "--replay-endpoints", strings.Join(replays, ","))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Kill()
	var active, waiting []api.ID
	awaitStreams := func(done func() bool) {
		t.Helper()
		await(t, time.Minute, func() string {
			var list []api.Worker
			call(t, "GET", n.URL+"/workers", nil, &list)
			active, waiting = nil, nil
			for _, w := range list {
				if s := w.Listeners["0"]; s.Status == "active" {
					active = append(active, w.Instance)
				} else if s.Status == "failed" && strings.Contains(s.LastError, "ulimit -n") {
					waiting = append(waiting, w.Instance)
				}
			}
			if len(active)+len(waiting) < len(list) || !done() {
				return fmt.Sprintf("of %d streams, %d are active and %d wait", len(list), len(active), len(waiting))
			}
			return ""
		})
	}
	awaitStreams(func() bool { return len(active) > limit/5 })
	if problem := lacksProblem(t, n.URL, "failed", "kvcluster workers"); problem != "" {
		t.Error(problem)
	}
	if status, body := call(t, "POST", n.URL+"/snapshot", nil, nil); status != http.StatusOK {
		t.Errorf("snapshot: HTTP %d %s", status, body)
	}
	for _, id := range slices.Concat(active, waiting[5:]) {
		call(t, "POST", n.URL+"/unregister", map[string]any{"instance_id": id, "model_name": "default"}, nil)
	}
	awaitStreams(func() bool { return len(active) == 5 })
}
