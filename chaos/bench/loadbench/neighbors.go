package loadbench

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// namePrefix begins the name of a run, which is also its model, its routing group and the start of its workers' IDs.
const namePrefix = "kvcluster-load-"

// neighbors are the workers that a cluster has.
type neighbors struct {
	runs   map[string][]api.Worker // by name
	others []api.Worker
}

// listWorkers tries the nodes in turn, so that the loss of one does not hide other workers.
func listWorkers(c *driver.Cluster) (workers []api.Worker, err error) {
	for _, node := range c.Nodes() {
		if workers, err = node.HTTP.Workers(c); err == nil {
			break
		}
	}
	return workers, err
}

func listNeighbors(c *driver.Cluster) neighbors {
	n := neighbors{runs: map[string][]api.Worker{}}
	for _, w := range bench.Must(listWorkers(c)) {
		if strings.HasPrefix(w.Model, namePrefix) && w.Group == w.Model {
			n.runs[w.Model] = append(n.runs[w.Model], w)
		} else {
			n.others = append(n.others, w)
		}
	}
	return n
}

// mayBeAlive is false only if the worker's ingest node says that it has no connection to it.
func mayBeAlive(w api.Worker) bool {
	l := w.Listeners["0"]
	return l.LastError == "" || l.Status != "pending" && l.Status != "failed"
}

// removeAbandoned unregisters the runs of which no worker was alive at any poll during some seconds, and returns the
// names of the others. A live run that loses all its connections for that long has no result anyway.
func (n neighbors) removeAbandoned(c *driver.Cluster, log io.Writer) (alive []string) {
	const polls = 5
	abandoned := maps.Clone(n.runs)
	for poll := 0; len(abandoned) > 0 && poll < polls; poll++ {
		if poll > 0 {
			c.Stage("checking whether %d other runs were killed", len(abandoned))
			c.Sleep(time.Second)
			n = listNeighbors(c)
		}
		maps.DeleteFunc(abandoned, func(name string, _ []api.Worker) bool {
			return n.runs[name] == nil || slices.ContainsFunc(n.runs[name], mayBeAlive)
		})
	}
	for _, name := range slices.Sorted(maps.Keys(n.runs)) {
		if abandoned[name] == nil {
			alive = append(alive, name)
			continue
		}
		c.Unregister(c.Scenario, name, bench.Map(n.runs[name], func(w api.Worker) api.ID { return w.Instance }))
		fmt.Fprintf(log, "removed %d workers of the killed run %s\n", len(n.runs[name]), client.Printable(name))
	}
	return alive
}

// Clean removes the workers that killed runs have left.
func Clean(s *bench.Scenario, cfg Config, out io.Writer) {
	c := driver.Connect(s, cfg.Servers, cfg.Options)
	alive := listNeighbors(c).removeAbandoned(c, out)
	for _, name := range alive {
		fmt.Fprintf(out, "kept the run %s, which the nodes still count as connected; if it was just killed, try again in some seconds\n", client.Printable(name))
	}
	if len(alive) == 0 {
		fmt.Fprintln(out, "the cluster has no workers of bench load")
	}
}

// admit refuses a cluster that is in use, and removes what killed runs have left.
func (r *run) admit() {
	n := listNeighbors(r.cluster)
	r.refuseOthers(n.others)
	n.removeAbandoned(r.cluster, r.log)
}

func (r *run) refuseOthers(others []api.Worker) {
	if len(others) > 0 && !r.Config.Force {
		bench.Check(fmt.Errorf("the cluster has %d other workers, for example of the model %s; their queries would lose scores "+
			"while this load fills the nodes; use an idle cluster, or add --force", len(others), client.Printable(others[0].Model)))
	}
}

// countNeighbors notes who shares the cluster, and therefore its capacity. It returns the workers of no run.
func (r *run) countNeighbors() []api.Worker {
	var n neighbors
	_ = bench.Try(func() { n = listNeighbors(r.cluster) }) // the loss of the given nodes must not void a result
	delete(n.runs, r.Name)
	r.OtherRuns = max(r.OtherRuns, len(n.runs))
	r.OtherWorkers = max(r.OtherWorkers, len(n.others))
	return n.others
}
