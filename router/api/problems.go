package api

import (
	"cmp"
	"fmt"
	"slices"
)

// Problem is a condition that needs an operator's attention.
type Problem struct {
	Kind     string `json:"kind"`     // stable identifier
	Severity string `json:"severity"` // Critical or Warning
	Text     string `json:"text"`     // may contain user-supplied names
	// Node is set if Text begins with a member's name, with which it may also end, and other members can have the same problem.
	Node string `json:"node,omitempty"`
}

// The severities of a Problem.
const (
	Critical = "critical" // scores are wrong, incomplete or unavailable
	Warning  = "warning"  // redundancy or capacity is reduced
)

// Diagnose derives Status.Problems from the other fields of /status, /members and /workers.
// The result is never nil and lists critical problems first.
func Diagnose(s *Status, members []Member, workers []Worker) []Problem {
	d := diagnosis{}
	if !s.Ready {
		d.add("not_ready", Critical, "this node is not ready: %s", cmp.Or(s.WaitingFor, s.Reason))
	}
	for _, m := range members {
		switch {
		case !m.Alive && quorumRemedy(members) != "": // a removal needs a quorum
			d.addForNode("node_dead", Warning, "%s is dead: restart it", m.Name)
		case !m.Alive:
			d.addForNode("node_dead", Warning, "%s is dead: restart it, or run kvcluster remove %[1]s", m.Name)
		case m.Reason != "":
			d.addForNode("node_"+m.Phase, Warning, "%s is %s: %s", m.Name, m.Phase, m.Reason)
		}
	}
	if p := s.Process; p != nil && p.PlacementFault != "" {
		d.add("numa_unbound", Warning, "%s", p.PlacementFault)
	}
	if s.RefusedWorkers != "" {
		d.add("worker_refused", Warning, "this node's --workers were not all registered: %s; correct that, and restart the node", s.RefusedWorkers)
	}
	if s.Cluster != nil {
		d.cluster(s.Cluster, members)
	}
	d.secrets(members, s.Routing)
	d.backlogs(s.Backlogs, members)
	d.refusals(members, s.Backlogs)
	d.loads(members)
	d.memory(members)
	d.rankLimits(members, workers)
	d.deployments(s)
	d.routing(s.Routing)
	d.workers(workers, members, s.Routing)
	d.fleets(workers, s.Routing)
	d.misses(s.Misses, s.Matches)
	slices.SortStableFunc(d, func(a, b Problem) int { return cmp.Compare(a.Severity, b.Severity) })
	return d
}

type diagnosis []Problem

func (d *diagnosis) add(kind, severity, format string, args ...any) {
	*d = append(*d, Problem{Kind: kind, Severity: severity, Text: fmt.Sprintf(format, args...)})
}

// addForNode is add for a text whose first argument is a member's name.
func (d *diagnosis) addForNode(kind, severity, format, node string, args ...any) {
	text := fmt.Sprintf(format, append([]any{node}, args...)...)
	*d = append(*d, Problem{Kind: kind, Severity: severity, Text: text, Node: node})
}

func (d *diagnosis) cluster(c *Cluster, members []Member) {
	if c.Leader == "" {
		d.add("no_leader", Critical, "no leader: registrations and repairs need a quorum of voters%s", quorumRemedy(members))
	}
	if c.Unowned > 0 {
		d.add("partitions_unavailable", Critical, "%s unavailable: responses are partial%s (see kvcluster shards)", count(c.Unowned, "partition"), ownerRemedy(members))
	}
	if !c.LeaseHeld {
		d.add("stale_map", Critical, "this node's shard map may be outdated: responses are stale until it reaches a leader")
	}
	if c.Isolated != "" {
		d.add("isolated", Critical, "this node is isolated, so send queries to another: %s", c.Isolated)
	}
	if len(c.CutLinks) > 0 {
		d.add("link_cut", Warning, "no direct link between %s: check the network and the link port", describeCutLinks(c.CutLinks))
	}
	for _, node := range c.Strangers {
		d.add("foreign_node", Critical, "another cluster uses this cluster's name: %s; stop the node that bootstrapped again, empty its data directory and start it with --seeds", node)
	}
	if c.Unready > 0 {
		d.add("under_replicated", Warning, "%s under-replicated%s", count(c.Unready, "partition"), repairOutlook(c, members))
	}
	d.zones(c.Zones)
	d.machines(c.Machines)
	d.shortfalls(c.Shortfalls)
	if c.Unreadable > 0 {
		d.add("out_of_sync", Warning, "%s out of sync on this node, until a failover or resync ends", count(c.Unreadable, "rank"))
	}
	if c.Stalled != "" {
		d.add("index_stalled", Critical, "this node's index is stalled: %s makes no progress; restart the node if this lasts", c.Stalled)
	}
	if c.Disk != nil {
		d.disk(c.Disk)
	}
}

func (d *diagnosis) disk(disk *Disk) {
	switch free := float64(disk.Free) / (1 << 20); {
	case disk.Full:
		d.add("disk_full", Critical, "the disk is full (%.1f MiB free): this node cannot lead or follow the Raft log; free disk space", free)
	case disk.Low:
		d.add("disk_low", Warning, "the disk is nearly full: %.1f MiB free; free disk space", free)
	}
	if disk.Stalled {
		d.add("disk_stalled", Critical, "the disk makes no progress: this node cannot lead or follow the Raft log; check the disk")
	}
	if disk.SnapshotError != "" && !disk.Full {
		d.add("snapshot_failing", Warning, "this node's last snapshot failed: %s; repair the data directory, and check with kvcluster snapshot", disk.SnapshotError)
	}
	if disk.DamagedSnapshot != "" {
		d.add("snapshot_damaged", Warning, "the snapshot %s was unusable and was skipped at start-up; check the disk", disk.DamagedSnapshot)
	}
}

// quorumRemedy is empty while enough voters are alive for an election.
func quorumRemedy(members []Member) string {
	voters := 0
	var dead []string
	for _, m := range members {
		if m.Role == "voter" || m.Role == "leader" {
			voters++
			if !m.Alive {
				dead = append(dead, m.Name)
			}
		}
	}
	if voters == 0 || 2*len(dead) < voters {
		return ""
	}
	return fmt.Sprintf("; restart %s, or see kvcluster recover --help if their disks are lost", firstOf(dead, len(dead)))
}

// ownerRemedy is empty if no dead member owns a partition, as while live owners resync.
func ownerRemedy(members []Member) string {
	var dead []string
	for _, m := range members {
		if !m.Alive && m.Partitions > 0 {
			dead = append(dead, m.Name)
		}
	}
	if len(dead) == 0 {
		return ""
	}
	return "; restart " + firstOf(dead, len(dead))
}

// repairOutlook describes when missing replicas will be rebuilt. It predicts no resync without a leader and a
// second live node.
func repairOutlook(c *Cluster, members []Member) string {
	if c.Changes > 0 {
		return ": resync in progress"
	}
	left := uint64(0)
	name := ""
	alive := 0
	for _, m := range members {
		switch {
		case m.Alive:
			alive++
		case m.Since < c.Grace && c.Grace-m.Since > left:
			left = c.Grace - m.Since
			name = m.Name
		}
	}
	if name == "" || alive < 2 || c.Leader == "" {
		return ""
	}
	return fmt.Sprintf(": resync starts in %d s unless %s returns", left, name)
}

// workerChecks are the per-rank conditions that make a worker's scores wrong, or may.
var workerChecks = []struct {
	kind, severity, text string
	applies              func(Listener) bool
}{
	{"degraded", Critical, "lost events and kept old blocks: scores may be too high or too low; reset the engine's cache", warns("degraded")},
	{"events_lost", Critical, "cleared after lost events: scores may be too low; restart any dead nodes, or check the replay endpoint and buffer", warns("events_lost")},
	{"memory_limit", Critical, "lost blocks to the memory limit: scores may be too low", func(l Listener) bool { return l.Stats().RecentlyShed }},
	{"failed", Critical, "with a failed stream: correct the endpoint", failed("")},
	{"failed", Critical, "with a failed stream: " + openFilesRemedy, failed("open_files")},
	{"failed", Critical, "with a failed stream: the ingest node cannot write to the index; restart that node", failed("index_failed")},
	{"paused", Critical, "with a paused stream", func(l Listener) bool { return l.Status == "paused" }},
	{"no_publisher", Critical, "with no publisher: start the engine, or unregister it", unconnected("")},
	{"no_publisher", Critical, "with another kind of socket at the endpoint: register the engine's event port", unconnected("wrong_socket")},
	{"no_publisher", Critical, "with an unknown host in the endpoint: start the engine, correct the name, or unregister it", unconnected("unknown_host")},
	{"no_publisher", Critical, "not connected: " + openFilesRemedy, unconnected("open_files")},
	{"slow_replay", Critical, "not credited until a slow replay ends", warns("slow_replay")},
	{"oversized_batch", Critical, "with a batch above --max-message: its events are lost; raise that limit", warns("oversized_batch")},
	{"replay_silent", Warning, "with a silent replay endpoint: lost events cannot be recovered; check the replay port", warns("replay_silent")},
	{"awaits_dump", Warning, "missing events until a dump arrives: scores may be too high or too low; if this lasts, check the recovery ports", warns("awaits_dump")},
	{"unknown_events", Warning, "with events of an unknown kind: scores may be too high or too low; upgrade kvcluster", warns("unknown_events")},
	{"unusable_stores", Warning, "with stores that cannot be indexed: scores are too low", warns("unusable_stores")},
	{"unknown_pool", Warning, "naming a pool that the model and routing group lack: routers credit no pooled blocks; correct --pool", warns("unknown_pool")},
	{"shared_endpoint", Warning, "registered with another worker's address: scores may belong to another engine", warns("shared_endpoint")},
	{"orphans", Critical, "missing the start of cached prompts: scores are too low", warns("orphans")},
	{"refused", Critical, "not indexed: the engine's hashes do not identify prefixes", warns("refused")},
	{"block_size", Critical, "not indexed: the registered block size is wrong; register again", func(l Listener) bool { return l.Stats().Mismatches > 0 && l.Held.Total() == 0 }},
}

const openFilesRemedy = "the ingest node has reached its limit on open files; raise ulimit -n or LimitNOFILE, or add nodes"

func failed(errorKind string) func(Listener) bool {
	return func(l Listener) bool { return l.Status == "failed" && l.ErrorKind == errorKind }
}

func unconnected(errorKind string) func(Listener) bool {
	return func(l Listener) bool { return l.Status == "pending" && l.LastError != "" && l.ErrorKind == errorKind }
}

func warns(kind string) func(Listener) bool {
	return func(l Listener) bool { return slices.Contains(l.WarningKinds, kind) }
}

func (d *diagnosis) workers(workers []Worker, members []Member, routing *RoutingSummary) {
	for _, check := range workerChecks {
		affected := 0
		explained := 0
		for _, w := range workers {
			for rank, l := range w.Listeners {
				if check.applies(l) {
					affected++
					stopped := l.ErrorKind == "" || l.ErrorKind == "unknown_host" // a stopped pod loses its name
					if check.kind == "no_publisher" && stopped && routing.namesAsDown(&w, rank) {
						explained++ // a stopped engine is one problem
					}
					break
				}
			}
		}
		if affected > explained {
			if check.kind == "memory_limit" {
				check.text += memoryAdvice(members, workers)
			}
			d.add(check.kind, check.severity, "%s %s (see kvcluster workers)", count(affected, "worker"), check.text)
		}
	}
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
