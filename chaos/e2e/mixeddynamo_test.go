package e2e

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// mixedDynamo is a deployment with file discovery, for query servers of two releases.
type mixedDynamo struct {
	*testing.T
	dir, node, discovery string
	env                  []string
	names                map[string]string // of the indexers, by address
}

func (m *mixedDynamo) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *mixedDynamo) startWorker() {
	rank := mockdynamo.NewRank(mockdynamo.Identity{Worker: 1, Publisher: 1}, 4)
	events, err := newSockets(m.T).NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
	m.must(err)
	m.Cleanup(func() { events.Close() })
	recovery, stop, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r dynamo.Request) []byte { return rank.Recover(dst, r.Body) })
	m.must(err)
	m.Cleanup(stop)
	worker := mockdynamo.Listing{Identity: rank.Identity, Namespace: "dynamo", Model: "m", BlockSize: 16, Endpoint: events.Endpoint(), Recovery: recovery}
	m.must(mockdynamo.Write(m.discovery, worker.Records()))
}

// startTheirs starts a mock of Dynamo's indexer, whose name is theirs and its ID.
func (m *mixedDynamo) startTheirs(id int) (stop func()) {
	address, stop, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, _ dynamo.Request) []byte { return new(dynamo.Scores).Append(dst) })
	m.must(err)
	stop = sync.OnceFunc(stop)
	m.Cleanup(stop)
	m.names[address] = fmt.Sprint("theirs", id)
	m.must(mockdynamo.Write(m.discovery, map[string]map[string]any{fmt.Sprintf("instances/dynamo/backend/%s/%x", dynamo.QueryEndpoint, id): {
		"type": "Endpoint", "namespace": "dynamo", "component": "backend", "endpoint": dynamo.QueryEndpoint, "instance_id": id,
		"transport": map[string]any{"tcp": fmt.Sprintf("%s/%x/%s", address, id, dynamo.QueryEndpoint)},
	}}))
	return stop
}

func (m *mixedDynamo) startServer(name, binary string, flags ...string) *rig.Process {
	at, err := rig.FreeAddresses(1)
	m.must(err)
	m.names[at[0]] = name
	launcher := rig.Launcher{Command: []string{binary}, Dir: m.dir, Env: slices.Concat(m.env, []string{"DYN_TCP_RPC_PORT=" + strings.TrimPrefix(at[0], "127.0.0.1:")})}
	p, err := launcher.Run(name, append([]string{"dynamo", "--server", m.node, "--drain", "1s"}, flags...)...)
	m.must(err)
	m.Cleanup(p.Stop)
	return p
}

// records maps the file of each record to its content.
func (m *mixedDynamo) records() map[string]gjson.Result {
	records := map[string]gjson.Result{}
	paths, _ := filepath.Glob(m.discovery + "/v1/instances/*kv%5Findexer%5Fquery*")
	for _, path := range paths {
		if record, err := os.ReadFile(path); err == nil { // it may just have been removed
			records[path] = gjson.ParseBytes(record)
		}
	}
	return records
}

func (m *mixedDynamo) nameOf(record gjson.Result) string {
	address, _, _ := strings.Cut(record.Get("transport.tcp").Str, "/")
	return m.names[address]
}

// expire removes the records of an indexer that has ended.
func (m *mixedDynamo) expire(name string) {
	for path, record := range m.records() {
		if m.nameOf(record) == name {
			_ = os.Remove(path) // an older query server may be faster
		}
	}
}

// startFrontend queries all records in turn.
func (m *mixedDynamo) startFrontend() {
	var running sync.WaitGroup
	m.Cleanup(running.Wait)
	running.Go(func() {
		var caller dynamo.Caller
		defer caller.Close()
		for ; m.Context().Err() == nil; time.Sleep(50 * time.Millisecond) {
			for _, record := range m.records() {
				ctx, cancel := context.WithTimeout(m.Context(), time.Second)
				_, _ = mockdynamo.Ask(ctx, &caller, record.Get("transport.tcp").Str, "m", nil) // some indexers are stopped
				cancel()
			}
		}
	})
}

func (m *mixedDynamo) switchTo(side, binary string, flags ...string) {
	m.Helper()
	cmd := exec.CommandContext(m.Context(), binary, append([]string{"switch", "--to", side, "--force", "--drain", "1s"}, flags...)...)
	cmd.Env = slices.Concat(os.Environ(), m.env)
	if out, err := cmd.CombinedOutput(); err != nil {
		m.Fatalf("switch --to %s: %v\n%s", side, err, out)
	}
}

// awaitServers requires that the records come to lead to these indexers, and then stay as they are.
func (m *mixedDynamo) awaitServers(want string) {
	m.Helper()
	var last string
	changed := time.Now()
	await(m.T, time.Minute, func() string {
		var names []string
		records := m.records()
		for _, record := range records {
			names = append(names, m.nameOf(record))
		}
		if now := fmt.Sprint(records); now != last {
			last = now
			changed = time.Now()
		}
		slices.Sort(names)
		if got := strings.Join(slices.Compact(names), " "); got != want || time.Since(changed) < 1500*time.Millisecond {
			return fmt.Sprintf("the records have led to %q for %v, want %q", got, time.Since(changed), want)
		}
		return ""
	})
}

func TestQueryServersOfTwoReleases(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	current := c.bin
	old := cmp.Or(previousRelease.binary(t), current)
	m := &mixedDynamo{T: t, dir: c.dir, node: c.start("n1").url, discovery: t.TempDir(), names: map[string]string{}}
	m.env = []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + m.discovery, "DYN_TCP_RPC_HOST=127.0.0.1"}
	m.startWorker()
	stopTheirs := m.startTheirs(1)
	m.startFrontend()

	oldServer := m.startServer("old", old, "--shadow")
	m.switchTo("kvcluster", old)
	newServer := m.startServer("new", current, "--shadow")
	m.awaitServers("new old")
	oldServer.Stop()
	newServer.Stop()
	m.awaitServers("theirs1")

	oldServer = m.startServer("old", old)
	newServer = m.startServer("new", current)
	m.awaitServers("new old")
	m.switchTo("dynamo", current)
	m.awaitServers("theirs1")
	stopTheirs()
	m.expire("theirs1")
	m.awaitServers("new old")
	stopTheirs = m.startTheirs(2)
	m.awaitServers("theirs2")

	m.switchTo("kvcluster", current)
	m.awaitServers("new old")
	stopTheirs()
	m.startTheirs(3)
	m.awaitServers("new old")
	newServer.Stop()
	m.awaitServers("old")
	oldServer.Stop()
	m.awaitServers("theirs3")
}

// Without nodes, the query servers never finish loading.
func TestForcedSwitchOutlastsAnUpgrade(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	old := cmp.Or(previousRelease.binary(t), c.bin)
	noNode, err := rig.FreeAddresses(1)
	m := &mixedDynamo{T: t, dir: c.dir, node: noNode[0], discovery: t.TempDir(), names: map[string]string{}}
	m.must(err)
	m.env = []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + m.discovery, "DYN_TCP_RPC_HOST=127.0.0.1"}
	m.startWorker()
	m.startTheirs(1)
	m.startFrontend()

	oldServer := m.startServer("old", old, "--shadow")
	m.switchTo("kvcluster", old, "--wait", "5s")
	m.awaitServers("old")
	m.startServer("new", c.bin)
	m.awaitServers("new old")
	oldServer.Stop()
	m.awaitServers("new")
}
