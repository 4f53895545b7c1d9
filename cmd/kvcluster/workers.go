package main

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// serverFlags are the flags of every command that talks to a node.
type serverFlags struct {
	Server  string        `help:"HTTP address of a node, or a comma-separated list to try in order." default:"http://127.0.0.1:8090" short:"s"`
	Timeout time.Duration `help:"Give up after this time." default:"30s"`
	credentialFlags
}

func (f *serverFlags) client() (*client.Client, error) { return f.clientOf(f.Server) }

func (f *serverFlags) clientOf(servers string) (*client.Client, error) {
	if f.Timeout <= 0 {
		return nil, fmt.Errorf("%w: --timeout is %v, must be above 0", errUsage, f.Timeout)
	}
	opts, err := f.clientOptions(f.Timeout)
	if err != nil {
		return nil, err
	}
	c, err := client.NewWithOptions(servers, opts)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUsage, err)
	}
	return c, nil
}

type workersCmd struct {
	serverFlags
	Model string `help:"Only this model." short:"m"`
	Group string `help:"Only this routing group." short:"g"`
	JSON  bool   `help:"Print the response of GET /workers, with each rank's routing." name:"json"`
}

// Help shows the filters.
func (workersCmd) Help() string {
	return `Prints one line per rank. STREAM is pending (not connected), catching_up (replaying missed
batches), active, paused, failed, or unknown (no ingest node reports it; pending in JSON).
Routers and the engines that they use follow; kvcluster status --help explains their columns.

Examples:
  kvcluster workers
  kvcluster workers --model llama-3 --json | jq '.[].listeners'`
}

// Run prints one line per rank.
func (c *workersCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	q := url.Values{"model_name": {c.Model}, "routing_group": {c.Group}}
	var raw json.RawMessage
	if err := cl.Get(a.ctx, "/workers", q, &raw); err != nil {
		return err
	}
	routing, err := live.Routing(a.ctx, cl)
	if err != nil {
		return err
	}
	if c.JSON && routing == nil {
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	var ws []api.Worker
	if err := json.Unmarshal(raw, &ws); err != nil {
		return fmt.Errorf("unexpected response from /workers: %w", err)
	}
	if routing != nil {
		c.filterRouting(routing, ws)
	}
	if c.JSON {
		return printWorkersWithRouting(a.stdout, raw, ws, routing)
	}
	if err := c.printWorkers(a, ws, byWorker(routing)); err != nil || routing == nil || len(routing.Routers) == 0 {
		return err
	}
	return live.RoutingTables(a.stdout, routing)
}

func (c *workersCmd) printWorkers(a *app, ws []api.Worker, routed routedWorkers) error {
	if len(ws) == 0 && (c.Model != "" || c.Group != "") {
		_, err := fmt.Fprintln(a.stdout, "no worker of that model and group is registered")
		return err
	}
	if len(ws) == 0 {
		_, err := fmt.Fprintln(a.stdout, "no workers are registered (kvcluster register --help)")
		return err
	}
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "WORKER\tRANK\tSTREAM\tMODEL\tGROUP\tBLOCK\tENDPOINT\tREMARKS")
	for _, w := range ws {
		for _, rank := range numericKeys(w.Listeners) {
			l := w.Listeners[rank]
			remarks := live.Remarks(l)
			if w.Draining {
				remarks = append([]string{drainRemark(w.DrainedBy)}, remarks...)
			} else if out := routed[keyOf(&w)][rank].Out; out != "" && out != api.OutDraining {
				remarks = append([]string{"out of service (" + out + ")"}, remarks...)
			}
			if remark := routersDoubts[routed[keyOf(&w)][rank].Doubt]; remark != "" {
				remarks = append(remarks, remark)
			}
			if l.Replay == "" && l.PoolURL == "" && !w.IsStandIn() { // a pool's reload takes the place of a replay
				remarks = append(remarks, "no replay endpoint")
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%d\t%s\t%s\n", client.Printable(string(w.Instance)), rank, live.StreamState(l),
				client.Printable(w.Model), client.Printable(w.Group), w.BlockSize, client.Printable(l.Endpoint), client.Printable(strings.Join(remarks, "; ")))
		}
	}
	return t.Flush()
}

func numericKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b string) int {
		x, _ := strconv.ParseUint(a, 10, 64)
		y, _ := strconv.ParseUint(b, 10, 64)
		if x != y {
			return int(int64(x) - int64(y))
		}
		return len(a) - len(b)
	})
	return keys
}
