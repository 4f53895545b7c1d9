package fleetbench

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// The second model has a third of the fleet, larger blocks, and workers that are named like pods.
const (
	secondModel, secondGroup = "org/second-model-70B-Instruct", "eu-west"
	secondBlockSize          = 64
	// minUsageWorkers leaves the second model a worker while one for each node is unregistered.
	minUsageWorkers = 3 * (fleetNodes + 1)
	// surveyPausePerWorker outlasts the time for which a node shares or delays a survey of the streams.
	surveyPausePerWorker = 100 * time.Microsecond
)

// usage times what users call, on a fleet of two models.
type usage struct {
	*fleetRun
	first, second group
	file          string // for kvcluster import
}

// userCall is a route or a command. Its turn selects the node, and the worker that it changes.
type userCall struct {
	name    string
	surveys bool // it needs the states of all streams
	do      func(turn int)
}

func (r *fleetRun) usage() {
	u := &usage{fleetRun: r, file: filepath.Join(r.Dir, "workers.json")}
	u.openFleet()
	r.loading = true
	u.timeUntilScores("import", func() { u.command(0, "import", u.file) })
	r.engines.expect(u.first, registered)
	r.setQueries(1)
	r.settle(func() {})
	r.loading = false

	stopProfiles := r.startProfiles()
	for _, c := range append(append(u.routes(), u.changes()...), u.commands()...) {
		u.time(c)
	}
	stopProfiles()
	u.restartAll()
}

// openFleet starts the engines, and writes their worker file.
func (u *usage) openFleet() {
	second := u.engines.config
	second.Model, second.RoutingGroup, second.PageSize = secondModel, secondGroup, secondBlockSize
	u.first = u.openEngines(u.workers - u.workers/3)
	u.second = u.engines.openAs(second, u.workers/3, u.cfg.cacheBlocks(), u.cfg.EventRate)
	u.queries.systemHeld = pacedfleet.SystemTokens
	u.engines.expect(group{0, u.workers}, changing) // the checks know only the first model, so the second stays so
	var all []client.Registration
	for worker := range u.workers {
		all = append(all, u.registration(worker))
	}
	bench.Check(os.WriteFile(u.file, bench.Must(json.Marshal(all)), 0o600))
}

func (u *usage) registration(worker int) client.Registration {
	r := u.engines.engine(worker).registration
	if worker >= u.second.from {
		r.Instance = api.ID(fmt.Sprintf("inference/second-decode-7f9c6d5b84-%05x", worker*7919))
	}
	return r
}

// changed returns the worker that a turn may change without affecting the checked queries.
func (u *usage) changed(turn int) client.Registration {
	return u.registration(u.second.from + turn)
}

// timeUntilScores records how long act takes, and how long until every node credits every worker.
func (u *usage) timeUntilScores(name string, act func()) {
	u.Stage("usage: %s", name)
	defer u.profileAs(name)()
	began := u.read()
	act()
	u.setOwn(name+"_s", time.Since(began.at).Seconds())
	for _, n := range u.Nodes() {
		u.Await("the first model's scores", func() error { return u.checkCredit(n, u.first) })
		u.Await("the second model's scores", func() error { return u.checkSecond(n) })
	}
	used := u.read().since(began)
	u.setOwn(name+"_scores_s", used.Wall)
	u.setOwn(name+"_cpu_s", used.CPU)
}

func (u *usage) checkSecond(n *driver.Node) error {
	scores, err := n.HTTP.QueryRanks(u, client.Query{Model: secondModel, Group: secondGroup, Tokens: u.queries.system})
	if err != nil {
		return err
	}
	credited := 0
	for _, run := range scores.Runs {
		if run.GPU == pacedfleet.SystemTokens {
			credited += run.End - run.First
		}
	}
	if marked := scores.Partial || scores.Stale; marked || credited != u.second.len() {
		return fmt.Errorf("%s credits %d of %d workers; marked: %v", n.Name, credited, u.second.len(), marked)
	}
	return nil
}

// time records the median of one call at each node.
func (u *usage) time(c userCall) {
	u.Stage("usage: %s", c.name)
	if c.surveys {
		u.Sleep(scrapePause + time.Duration(u.workers)*surveyPausePerWorker)
	}
	var times []float64
	for turn := range fleetNodes {
		began := time.Now()
		c.do(turn)
		times = append(times, 1000*time.Since(began).Seconds())
	}
	u.setOwn(c.name+"_ms", report.Median(times))
}

func (u *usage) post(turn int, route string, body any) {
	bench.Check(u.Pick(turn).HTTP.Post(u, "/"+route, body, new([]byte)))
}

// routes returns the routes that change nothing, and a poll of the dashboard's first page.
func (u *usage) routes() []userCall {
	get := func(name, route string, surveys bool) userCall {
		return userCall{"get_" + name, surveys, func(turn int) { u.fetch(turn, route) }}
	}
	post := func(route string, body any) userCall {
		return userCall{"post_" + route, false, func(turn int) { u.post(turn, route, body) }}
	}
	var calls []userCall
	for _, route := range []string{"health", "ready", "ui", "members", "shards", "replicas", "peers", "services", "global_view", "routing", "misses", "dump"} {
		calls = append(calls, get(route, route, false))
	}
	tokens, hashes := u.queries.system, (&pacedfleet.Config{PageSize: pacedfleet.BlockSize}).Hashes(u.queries.system)
	return append(calls,
		get("status", "status", true),
		get("metrics", "metrics", true),
		get("workers", "workers", true),
		get("one_worker", "workers?instance_id=1", true),
		get("registrations", "workers?streams=false", false),
		get("routing_view", "workers?view="+api.RoutingView, true),
		post("query", map[string]any{"model_name": pacedfleet.Model, "token_ids": tokens}),
		post("query_by_hash", map[string]any{"model_name": pacedfleet.Model, "block_hashes": hashes}),
		post("explain", map[string]any{"model_name": pacedfleet.Model, "token_ids": tokens, "instance_id": 1}),
		post("explore", api.ExploreRequest{Prompt: u.promptText(), Explain: true}),
		userCall{"dashboard", true, func(turn int) {
			u.fetch(turn, "status?activity=true")
			together := []string{"members", "shards", "workers"}
			u.Each(len(together), len(together), func(i int) { u.fetch(turn, together[i]) })
		}},
	)
}

func (u *usage) promptText() string { return string(bench.Must(json.Marshal(u.queries.system))) }

// changes returns the routes that change something. Together they restore the fleet.
func (u *usage) changes() []userCall {
	about := func(route string) userCall {
		return userCall{"post_" + route, false, func(turn int) {
			r := u.changed(turn)
			u.post(turn, route, map[string]any{"instance_id": r.Instance})
		}}
	}
	return []userCall{
		about("drain"),
		about("undrain"),
		{"post_unregister", false, func(turn int) { bench.Check(u.Pick(turn).HTTP.Unregister(u, u.changed(turn).Instance, secondModel)) }},
		{"post_register", false, func(turn int) { u.post(turn, "register", u.changed(turn)) }},
		{"post_report", false, func(turn int) { bench.Check(u.Pick(turn).HTTP.Report(u, u.routerReport(turn))) }},
		{"get_routing_reported", false, func(turn int) { u.fetch(turn, "routing") }},
		{"post_snapshot", false, func(turn int) { u.post(turn, "snapshot", nil) }},
	}
}

// routerReport is that of a proxy which has sent a request to each worker of the first model.
func (u *usage) routerReport(turn int) *api.RouterReport {
	r := &api.RouterReport{Name: fmt.Sprint("proxy", turn), Kind: "proxy", Group: "default", Boot: 1, Number: 1, Ranks: uint32(u.first.len())}
	r.Requests = uint64(u.first.len())
	for worker := range u.first.len() {
		r.Engines = append(r.Engines, api.EngineReport{Instance: string(pacedfleet.ID(worker)), Counts: api.Counts{Requests: 1}})
	}
	return r
}

func (u *usage) commands() []userCall {
	plain := func(name string, surveys bool, args ...string) userCall {
		return userCall{"command_" + name, surveys, func(turn int) { u.command(turn, args...) }}
	}
	about := func(name string, args ...string) userCall {
		return userCall{"command_" + name, false, func(turn int) { u.command(turn, append(args, string(u.changed(turn).Instance))...) }}
	}
	return []userCall{
		plain("members", false, "members"),
		plain("shards", false, "shards"),
		plain("replicas", false, "replicas"),
		plain("misses", false, "misses"),
		plain("query", false, "query", "--tokens", u.promptText()),
		plain("explain", false, "query", "--explain", "--tokens", u.promptText()),
		plain("status", true, "status"),
		plain("status_json", true, "status", "--json"),
		plain("top", true, "top", "--count", "1"),
		plain("workers", true, "workers"),
		plain("export", true, "export"),
		plain("import_again", false, "import", u.file),
		about("drain", "drain"),
		about("undrain", "drain", "--undo"),
		about("unregister", "unregister"),
		{"command_register", false, func(turn int) {
			r := u.changed(turn)
			u.command(turn, "register", string(r.Instance), r.Endpoint, "--replay", r.Replay, "--model", r.Model, "--group", r.Group)
		}},
		plain("snapshot", false, "snapshot"),
	}
}

func (u *usage) command(turn int, args ...string) {
	ctx, cancel := context.WithTimeout(u, u.cfg.Timeout)
	defer cancel()
	var problem bytes.Buffer
	cmd := exec.CommandContext(ctx, u.program, append([]string{args[0], "--server", u.Pick(turn).URL}, args[1:]...)...)
	cmd.Stderr = &problem
	err := cmd.Run()
	bench.Require(err == nil, bench.ErrCluster, "kvcluster %s: %w: %s", args[0], err, strings.TrimSpace(problem.String()))
}

// restartAll stops all nodes at once, and starts them from their snapshots. The engines go on publishing.
func (u *usage) restartAll() {
	u.stopQueries()
	stopped := bench.Map(u.Nodes(), func(n *driver.Node) *driver.Node { return u.Retire(n.Index) })
	began := time.Now()
	u.Each(len(stopped), len(stopped), func(i int) { u.Terminate(stopped[i]) })
	u.setOwn("stop_s", time.Since(began).Seconds())
	u.timeUntilScores("start", func() {
		u.Each(len(stopped), len(stopped), func(i int) { u.BeginNode(i) }) // each waits for a quorum
		for _, n := range u.Nodes() {
			u.Await(n.Name+" to be ready", func() error { return n.HTTP.Get(u, "/ready", nil, nil) })
		}
	})
	u.verify()
}
