package loadbench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// openFleet registers the workers, and fills their caches.
func (r *run) openFleet() *driver.Fleet {
	c := &r.Config
	checkOpenFiles(c.Workers)
	host, advertise := r.addresses()
	f := r.cluster.OpenFleet(pacedfleet.Config{
		Workers:        c.Workers,
		PageSize:       c.BlockSize,
		Capacity:       c.CacheTokens / c.BlockSize,
		PromptBlocks:   c.PromptTokens / c.BlockSize,
		Batches:        c.batchesPerRequest(),
		OwnFirstBlocks: !c.SystemPrompt,
		Model:          r.Name,
		RoutingGroup:   r.Name,
		IDPrefix:       r.Name + "-",
		Host:           host,
		Advertise:      advertise,
		Libzmq:         true, // its sockets outlast an interrupt, so the nodes see no worker die
		Replay:         true,
	})
	checked, checkedAt := 0, time.Now()
	checkNodes := func() {
		members, _ := driver.Get[[]api.Member](r, r.cluster.Pick(0), "members") // the next group asks again
		for _, m := range members {
			r.checkMemory(m.Name, m.Load, f.Held)
			r.Sleep(time.Until(checkedAt.Add(fillTime(m.Load, f.Held()-checked))))
		}
		checked, checkedAt = f.Held(), time.Now()
	}
	checkNodes()
	r.Cleanup(func() { r.Stage("%s", removalStage(r.interrupted())) })
	r.checkReachable(f)

	r.Stage("registering %d workers", c.Workers)
	registered := 0
	f.AfterGroup = func() {
		if registered += driver.Group; registered < c.Workers {
			r.Stage("registering workers: %d of %d", registered, c.Workers)
		} else {
			r.Stage("filling the caches: %d %%", min(100, 100*f.Held()/(c.Workers*(f.Capacity+pacedfleet.SystemTokens/c.BlockSize))))
		}
		checkNodes()
	}
	f.Load()
	return f
}

func removalStage(interrupted bool) string {
	if interrupted {
		return "removing the workers; a second interrupt would leave them registered"
	}
	return "removing the workers"
}

// checkOpenFiles fails early, because the lack would later look like a fault of the cluster.
func checkOpenFiles(workers int) {
	const perWorker, forQueries = 6, 500
	var limit syscall.Rlimit
	bench.Check(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	needed := uint64(perWorker*workers + forQueries)
	bench.Require(needed <= limit.Cur, bench.ErrJob, "%d workers need %d open files, but the limit is %d; raise ulimit -n, or divide them among several runs",
		workers, needed, limit.Cur)
}

// addresses returns the IP address that the sockets bind, and the host that the nodes connect to. Both default
// to the address from which this machine reaches the first node.
func (r *run) addresses() (host, advertise string) {
	server := bench.Must(url.Parse(r.cluster.Pick(0).URL))
	route := bench.Must(net.Dial("udp", net.JoinHostPort(server.Hostname(), cmp.Or(server.Port(), "443")))) // sends nothing
	defer route.Close()
	local := route.LocalAddr().(*net.UDPAddr).IP.String()
	host = cmp.Or(r.Config.BindHost, local)
	if net.ParseIP(host).IsUnspecified() {
		return host, cmp.Or(r.Config.Advertise, local)
	}
	return host, r.Config.Advertise
}

// checkReachable registers one worker, so that a wrong address does not raise a whole fleet's warnings.
func (r *run) checkReachable(f *driver.Fleet) {
	endpoint := f.Registration(0).Endpoint
	r.Stage("waiting for a node to connect to %s", endpoint)
	f.Register([]int{0})
	err := r.Poll(r.Config.Options.Timeout, func() error {
		if f.Subscribed(0) {
			return nil
		}
		return fmt.Errorf("no node has connected to this machine at %s within %v", endpoint, r.Config.Options.Timeout)
	})
	if err == nil {
		return
	}
	for _, w := range listNeighbors(r.cluster).runs[r.Name] {
		if cause := w.Listeners["0"].LastError; cause != "" {
			err = fmt.Errorf("%w (the node says: %s)", err, client.Printable(cause))
		}
	}
	bench.Check(fmt.Errorf("%w; the nodes connect to the workers, so run this command where the engines run, not through a tunnel or a forwarded port; "+
		"let the nodes through the firewall to all its ephemeral TCP ports; or choose another address with --bind-host or --advertise", err))
}

// checkMemory ends the run when a node's memory is nearly full. A full node drops blocks, also those of other workers.
func (r *run) checkMemory(node string, load *api.NodeLoad, blocks func() int) {
	const maxUtilization = api.MemoryLow - 0.05
	if load == nil || load.MemoryFill < maxUtilization {
		return
	}
	r.Limit = &Limit{Kind: limitMemory, Text: fmt.Sprintf("the memory of %s is %.0f %% full with %d blocks in the fleet; give the nodes more memory, or add nodes",
		client.Printable(node), 100*load.MemoryFill, blocks())}
	bench.Check(errors.New("stopped before a node drops blocks"))
}

// fillTime returns the least time in which a node may get that many blocks. Its load can be a second old, so that
// second's blocks must fit into the memory that was free.
func fillTime(load *api.NodeLoad, blocks int) time.Duration {
	const blockBytes = 57 // of all replicas and the ingest node
	if load == nil || load.IndexLimit+load.MemoryBudget == 0 {
		return 0
	}
	free := (1 - load.MemoryFill) * float64(cmp.Or(load.IndexLimit, load.MemoryBudget))
	return time.Duration(float64(blocks) * blockBytes / free * float64(time.Second))
}

// The values of Config.Client.
const (
	routerClient = "router"
	tokensClient = "tokens"
	hashesClient = "hashes"
)

// newClient returns the routers' client, or one that sends JSON to the given nodes at random.
func (r *run) newClient() driver.Client {
	t := r.traffic
	if r.Config.Client == routerClient {
		return t.RoutersClient()
	}
	return func(ctx context.Context, tokens []uint32, worker api.ID) (driver.Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*driver.RouterTimeout)
		defer cancel()
		path, q := "/query", t.Shape.Query(tokens)
		if r.Config.Client == hashesClient {
			path = "/query_by_hash"
			q.Tokens, q.Hashes = nil, t.Shape.Hashes(tokens)
		}
		var response []byte
		err := t.Pick(rand.Int()).HTTP.Post(ctx, path, q, &response)
		marked := bytes.Contains(response, []byte(`"partial":true`)) || bytes.Contains(response, []byte(`"stale":true`))
		return driver.Reply{Scored: true, Marked: marked, Score: driver.ScoreIn(response, worker)}, err
	}
}
