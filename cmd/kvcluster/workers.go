package main

import (
	"encoding/json"
	"fmt"
	"io"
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
			if l.Replay == "" && !w.IsPool() && !w.IsStandIn() { // a pool's reload takes the place of a replay
				remarks = append(remarks, "no replay endpoint")
			}
			if w.MetricsID != "" {
				remarks = append(remarks, w.MetricsID+" in public metrics")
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

// routedWorkers holds the routers' view of each worker, by rank.
type routedWorkers map[routedKey]map[string]api.RoutedEngine

type routedKey struct{ group, instance string }

// routersDoubts has the remark for each value of api.RoutedEngine.Doubt that is not among the rank's own doubts.
var routersDoubts = map[string]string{
	api.DoubtPoolUnused: "no credit for its pool: it misses what the pool holds; check its --pool and its connector",
	api.DoubtPullsFail:  "pulls from or to it never arrive; its --pull-address must be the host and port of its p2p tier, spelled alike",
}

func keyOf(w *api.Worker) routedKey { return routedKey{w.Group, string(w.Instance)} }

func byWorker(routing *api.Routing) routedWorkers {
	out := routedWorkers{}
	if routing == nil {
		return out
	}
	for _, e := range routing.Engines {
		key := routedKey{e.Group, e.Instance}
		if out[key] == nil {
			out[key] = map[string]api.RoutedEngine{}
		}
		out[key][strconv.FormatUint(uint64(e.Rank), 10)] = e
	}
	return out
}

// filterRouting applies --group and --model, which selected the workers ws. The model of an
// unregistered engine is not known.
func (c *workersCmd) filterRouting(routing *api.Routing, ws []api.Worker) {
	listed := map[routedKey]bool{}
	for i := range ws {
		listed[keyOf(&ws[i])] = true
	}
	routing.Routers = slices.DeleteFunc(routing.Routers, func(r api.Router) bool { return c.Group != "" && r.Group != c.Group })
	routing.Engines = slices.DeleteFunc(routing.Engines, func(e api.RoutedEngine) bool {
		return c.Group != "" && e.Group != c.Group || c.Model != "" && !listed[routedKey{e.Group, e.Instance}]
	})
}

// printWorkersWithRouting adds the field routing to the response of GET /workers, which ws was decoded from.
// An engine without KV events becomes a worker without listeners. One that was unregistered stays absent.
func printWorkersWithRouting(w io.Writer, raw []byte, ws []api.Worker, routing *api.Routing) error {
	var objects []json.RawMessage
	if err := json.Unmarshal(raw, &objects); err != nil {
		return fmt.Errorf("unexpected response from /workers: %w", err)
	}
	routed, out := byWorker(routing), []any{}
	for i, object := range objects {
		if key := keyOf(&ws[i]); routed[key] != nil {
			var err error
			if object, err = withField(object, "routing", routed[key]); err != nil {
				return err
			}
			delete(routed, key)
		}
		out = append(out, object)
	}
	for _, e := range routing.Engines {
		if key := (routedKey{e.Group, e.Instance}); e.Unindexed && routed[key] != nil {
			out = append(out, map[string]any{"instance_id": e.Instance, "routing_group": e.Group, "listeners": struct{}{}, "routing": routed[key]})
			delete(routed, key)
		}
	}
	return json.NewEncoder(w).Encode(out)
}

// withField sets a field of a JSON object, and keeps the fields that this version does not know.
func withField(object []byte, name string, value any) ([]byte, error) {
	fields := map[string]json.RawMessage{}
	err := json.Unmarshal(object, &fields)
	if err != nil || fields == nil {
		return nil, fmt.Errorf("unexpected response %.80q: expected a JSON object", object)
	}
	if fields[name], err = json.Marshal(value); err != nil {
		return nil, err
	}
	return json.Marshal(fields)
}
