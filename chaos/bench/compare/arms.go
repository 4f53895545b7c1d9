package compare

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// Names of the arms. ArmOne and ArmThree are this program on one and on three nodes.
const (
	ArmOne          = "kvcluster"
	ArmThree        = "kvcluster3"
	ArmRelease      = "baseline"
	ArmReleaseThree = "baseline3"
	ArmFloor        = "floor"
	ArmDynamo       = "dynamo"
	ArmChain        = "chain"
)

// dynamoMain starts a module of Dynamo without telemetry and with the kernel's default timer slack
// (prctl 29), instead of the one that it would inherit from this program.
const dynamoMain = `import ctypes, os, runpy
ctypes.CDLL(None).prctl(29, 50000, 0, 0, 0)
os.environ.update(OTEL_EXPORT_ENABLED="0", OTEL_SDK_DISABLED="true", HF_HUB_OFFLINE="1")
runpy.run_module("dynamo.%s", run_name="__main__")`

// Command returns the words that start an arm's kvcluster.
func (c *Config) Command(arm string) []string {
	if arm == ArmRelease || arm == ArmReleaseThree {
		return c.Baseline
	}
	return c.Ours
}

// Defaults returns the settings of an arm's nodes without any flags.
func (c *Config) Defaults(arm string) driver.Config { return driver.Config{Command: c.Command(arm)} }

// Pinned returns the settings of an arm's nodes with one core each.
func (c *Config) Pinned(arm string) driver.Config {
	return driver.Pinned(c.Command(arm), driver.DefaultReplicas, 1)
}

// StartTape starts an arm with default settings, and registers the engines of a tape with it.
func (c *Config) StartTape(s *bench.Scenario, arm string, tape *workload.Tape) *driver.Recording {
	cluster := driver.Start(s, c.Defaults(arm), map[string]int{ArmOne: 1, ArmRelease: 1, ArmThree: 3}[arm])
	if arm == ArmDynamo {
		startDynamo(cluster, c.Python)
	}
	r := cluster.OpenTape(tape)
	s.Sleep(time.Second) // Dynamo does not report when it has connected, and it would request a replay of any earlier batch
	return r
}

// startDynamo starts Dynamo's standalone indexer.
func startDynamo(c *driver.Cluster, python ...string) {
	address := driver.FreeAddress()
	_, port, _ := net.SplitHostPort(address)
	n := c.RunProgram(ArmDynamo, address, append(python, "-c", fmt.Sprintf(dynamoMain, "indexer"), "--port", port))
	c.AwaitFor(driver.DrainTimeout, "Dynamo's indexer", func() error { return n.HTTP.Get(c, "/health", nil, new([]byte)) })
}

// Paced is an arm whose workers have full caches.
type Paced struct {
	*driver.Fleet
	Arm      string
	EmptyRSS float64 // anonymous bytes before the first registration
}

// StartPaced starts an arm with that many nodes, unless its name or a fleet in Dynamo's format says otherwise.
func (c *Config) StartPaced(s *bench.Scenario, arm string, settings driver.Config, nodes int, fleet pacedfleet.Config) *Paced {
	s.Stage("start")
	if fleet.Dynamo {
		settings = driver.Config{Command: slices.Concat(driver.LowPriority, c.Command(arm))}
	}
	cluster := driver.Start(s, settings, 0)
	a := &Paced{Fleet: cluster.OpenFleet(fleet), Arm: arm}
	switch {
	case arm == ArmFloor:
		a.startFloor(c.Harness)
	case fleet.Dynamo:
		a.startServed(c.Python)
	case arm == ArmDynamo:
		startDynamo(cluster, slices.Concat(driver.LowPriority, []string{c.Python})...)
	default:
		cluster.StartNodes(nodes)
	}
	a.EmptyRSS = cluster.Memory("RssAnon")
	s.Stage("fill")
	a.Load()
	return a
}

// Verify checks sampled scores, and the held blocks, which Dynamo does not report.
func (a *Paced) Verify() {
	a.Cluster.Stage("verify")
	a.Fleet.Verify(a.Arm != ArmDynamo)
}

// startServed starts Dynamo's served indexer, or kvcluster dynamo with its own node or three others.
func (a *Paced) startServed(python string) {
	c, address := a.Cluster, driver.FreeAddress()
	root := filepath.Join(c.Dir, "discovery")
	bench.Check(a.ListSome(root, 0, a.Workers))
	program, args := c.Command, []string{"dynamo", "--node-listen", address, "--index-timeout", "30s"}
	switch a.Arm {
	case ArmThree, ArmReleaseThree:
		c.StartNodes(3)
		args = []string{"dynamo", "--server", c.Servers()}
	case ArmDynamo:
		program = driver.LowPriority
		args = []string{python, "-c", fmt.Sprintf(dynamoMain, "router"), "--endpoint", "dynamo.backend.generate", "--router-block-size", strconv.Itoa(a.PageSize), "--serve-indexer"}
	}
	env := append(driver.DiscoveryEnv(root), "DYN_TCP_RESPONSE_STREAM_HOST=lo", "DYN_EVENT_PLANE_HOST=127.0.0.1", "DYN_LOG=warn")
	a.serve(c.RunProgram(a.Arm, address, slices.Concat(program, args), env...))
	c.Await("the indexer's announcement", func() error {
		paths, _ := filepath.Glob(mockdynamo.File(root, "instances/dynamo/backend/"+dynamo.QueryEndpoint) + "*")
		if len(paths) == 0 {
			return errors.New(rig.LastLines(c.Server.Log, 5))
		}
		record, err := os.ReadFile(paths[0])
		c.Server.Target = gjson.GetBytes(record, "transport.tcp").Str
		return err
	})
}

func (a *Paced) startFloor(harness string) {
	c, address := a.Cluster, driver.FreeAddress()
	endpoints := bench.Map(driver.Range(0, a.Workers), func(i int) string { return a.Registration(i).Endpoint })
	a.serve(c.RunProgram(a.Arm, address, slices.Concat(driver.LowPriority, []string{harness, "floor", address}, endpoints)))
	c.Server.Target, c.Server.Discards = address+"/floor", true
	c.Await("the floor", func() error { return dynamo.Ping(c, address) })
}

func (a *Paced) serve(program *driver.Node) {
	server := a.Cluster.NewQueryServer(program)
	server.PageSize = a.PageSize
	server.Pool()
	a.Cluster.Server = server
}
