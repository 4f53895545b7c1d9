package live

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/docker/go-units"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// problems returns the texts of the problems, most severe first. It is empty for a healthy node.
func (s *Snapshot) problems() []string {
	out := []string{}
	for _, p := range s.Problems {
		out = append(out, client.Printable(p.Text))
	}
	return out
}

// rate returns a counter's increase per second between two snapshots, or 0 if the counter fell.
func rate(prev, now *Snapshot, get func(*Snapshot) uint64) float64 {
	if prev == nil || get(now) < get(prev) {
		return 0
	}
	return float64(get(now)-get(prev)) / now.At.Sub(prev.At).Seconds()
}

// Line writes one plain line, for logs and pipes.
func Line(w io.Writer, prev, now *Snapshot) error {
	_, err := fmt.Fprintf(w, "%s nodes=%d/%d streams=%d/%d events/s=%s held=%s lag=%s gaps=%d orphans=%d degraded=%d memory=%s%s\n",
		now.At.Format(time.TimeOnly), now.alive(), len(now.Nodes), now.Streams["active"], len(now.Workers), Count(totalRates(prev, now).events),
		Count(float64(now.held())), lag(now.Lag), now.Gaps, now.Orphans, now.Degraded, Size(now.Reserved), now.sharding()+now.matchField()+now.routingFields())
	return err
}

func (s *Snapshot) sharding() string {
	if s.Cluster == nil {
		return ""
	}
	text := fmt.Sprintf(" striped=%d balance=%.2f", s.Cluster.Striped, s.Cluster.Balance)
	if s.Cluster.EventBalance > 0 {
		text += fmt.Sprintf(" event_balance=%.2f", s.Cluster.EventBalance)
	}
	return text
}

// busy returns a lane's total busy time in milliseconds.
func (s *Snapshot) busy(lane int) uint64 {
	if lane >= len(s.Lanes) {
		return 0
	}
	return s.Lanes[lane].Busy
}

func (s *Snapshot) held() (n uint64) {
	for _, h := range s.Held {
		n += h
	}
	return n
}

// layout says how much of a snapshot is drawn. A table without rows is left out.
type layout struct {
	details bool // adds the internals
	columns int  // at which problems are wrapped; 0 = no limit
	nodes   int  // rows of nodes
	routers int  // rows of routers
	workers int  // lines for engines and workers

	deployments int // rows of Dynamo's deployments
	queues      int // rows of the routers' queues
}

// maxNodes keeps the summary of a healthy cluster within 24 lines.
const maxNodes = 6

// Summary writes the verdict, the totals and the worst nodes.
func Summary(w io.Writer, title string, prev, now *Snapshot) error {
	_, _, columns := terminal(w)
	return layout{columns: columns, nodes: maxNodes, deployments: maxDeployments, queues: maxQueues}.draw(w, title, prev, now)
}

// Table writes the summary with the internals, and all nodes. top limits the lines for engines and workers.
func Table(w io.Writer, title string, prev, now *Snapshot, top int) error {
	_, _, columns := terminal(w)
	return layout{details: true, columns: columns, nodes: len(now.Nodes), routers: maxRouters, workers: top, deployments: len(now.Deployments), queues: top}.draw(w, title, prev, now)
}

// indent begins a line that continues the one above.
const indent = "\n            "

// wrap breaks the lines of an indented text between words, so that they end within columns; 0 = no limit.
func wrap(text string, columns int) string {
	width := columns - len(indent) + 1
	if width <= 0 {
		return text
	}
	var lines []string
	for paragraph := range strings.SplitSeq(text, indent) {
		line := ""
		for word := range strings.FieldsSeq(paragraph) {
			if line != "" && utf8.RuneCountInString(line+word) > width {
				lines, line = append(lines, strings.TrimSpace(line)), ""
			}
			line += word + " "
		}
		lines = append(lines, strings.TrimSpace(line))
	}
	return strings.Join(lines, indent)
}

func (l layout) draw(w io.Writer, title string, prev, now *Snapshot) error {
	ready := "ready"
	if !now.Ready {
		ready = "NOT READY"
	}
	fmt.Fprintf(w, "kvcluster  %s  %s  %s  %s\n\n", now.Node, title, ready, now.At.Format(time.TimeOnly))
	verdictLines(w, now, l.columns)
	totalLines(w, prev, now)
	if l.details {
		detailLines(w, prev, now)
	}
	if err := nodeTable(w, now, l.nodes, l.details); err != nil {
		return err
	}
	if err := deploymentTable(w, now.Deployments, l.deployments); err != nil {
		return err
	}
	if err := queueTable(w, "  ", now.Routing, l.queues); err != nil {
		return err
	}
	lines := l.workers
	if r := now.Routing; r != nil && l.routers > 0 {
		if err := routerTable(w, "  ", r.Routers, now.Deployments, l.routers); err != nil {
			return err
		}
		// Engines get half of the lines, if there is space for two tables.
		rows := min(len(r.Engines), (lines-tableFrame)/2)
		if rows > 0 {
			if err := engineTable(w, "  ", r.Engines, rows, false); err != nil {
				return err
			}
			lines -= rows + tableFrame
		}
	}
	if lines <= 0 || len(now.Workers) == 0 {
		return nil
	}
	return workerTable(w, prev, now, lines)
}

// totalLines writes the figures of the whole cluster. Their number does not depend on its size.
func totalLines(w io.Writer, prev, now *Snapshot) {
	if c := now.Cluster; c != nil {
		fmt.Fprintf(w, "  cluster   %d of %d nodes alive   leader %s   replicas %d\n", now.alive(), len(now.Nodes), cmp.Or(c.Leader, "none"), c.Replicas)
	}
	fmt.Fprintf(w, "  streams   %s\n", streamsText(now))
	held := Count(float64(now.held()))
	if slices.ContainsFunc(now.Workers, func(w Worker) bool { return w.State == unknown }) {
		held = "at least " + held
	}
	fmt.Fprintf(w, "  held      %s blocks   events %s/s   lag %s\n", held, Count(totalRates(prev, now).events), lag(now.Lag))
	if m := now.Matches; m != nil {
		fmt.Fprintf(w, "  matched   %s of queried blocks   last %d s: queries %s\n", percent(m.MatchedBlocks, m.QueriedBlocks), m.WindowSeconds, Count(float64(m.Queries)))
	}
	if r := now.Routing; r != nil {
		if seesEngines(r.Routers) {
			routingLines(w, r)
		}
		dynamoLine(w, r.Routers)
	}
}

func streamsText(now *Snapshot) string {
	switch {
	case len(now.Workers) > 0:
		return states(now.Workers)
	case now.Routing != nil && slices.ContainsFunc(now.Routing.Outages, func(o api.Outage) bool { return o.Loading > 0 }):
		return "none yet: the router registers its engines once they have loaded"
	}
	return "no workers are registered (kvcluster register --help)"
}

// maxLanes limits the rows for lanes.
const maxLanes = 4

// detailLines writes the internals of the cluster and of the responding node.
func detailLines(w io.Writer, prev, now *Snapshot) {
	if c := now.Cluster; c != nil {
		fmt.Fprintf(w, "  raft      map index %d   log lag %d   changes %d   protocol %d\n", c.MapIndex, c.LogLag, c.Changes, c.Protocol)
		fmt.Fprintf(w, "  sharding  striped partitions %d   owners per query %.1f   %s\n", c.Striped, c.OwnersPerQuery, balanceText(c))
	}
	batches := totalRates(prev, now).batches
	fmt.Fprintf(w, "  ingest    batches %s/s   degraded %d   gaps %d   orphans %d\n", Count(batches), now.Degraded, now.Gaps, now.Orphans)
	fmt.Fprintf(w, "  tiers     device %s   host %s   disk %s   external %s\n",
		Count(float64(now.Held[0])), Count(float64(now.Held[1])), Count(float64(now.Held[2])), Count(float64(now.Held[3])))
	if m, ok := lowestRankLimit(now.Nodes); ok {
		fmt.Fprintf(w, "  ranks     %d of the %d for which %s has memory\n", len(now.Workers), m.MaxRanks, shortName(m.Name))
	}
	fmt.Fprintf(w, "  this node %s distinct blocks   index memory %s\n", Count(float64(now.Distinct)), Size(now.Reserved))
	fmt.Fprintf(w, "  process   %s\n", processText(now.Process))
	for i, l := range now.Lanes {
		if i == maxLanes {
			fmt.Fprintf(w, "            and %d more lanes\n", len(now.Lanes)-i)
			break
		}
		busy := min(1, rate(prev, now, func(s *Snapshot) uint64 { return s.busy(i) })/1000)
		fmt.Fprintf(w, "  lane %-4d %s %3.0f %%   queued %d\n", i, bar(busy, 20), 100*busy, l.Queued)
	}
}

// tableFrame is the number of a table's lines besides its rows: a blank one, the header, and "and N more".
const tableFrame = 3

func workerTable(w io.Writer, prev, now *Snapshot, top int) error {
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "  WORKER\tRANK\tSTREAM\tHELD\t\tEVENTS/S\tLAG\t")
	most := max(1, now.Workers[0].Held)
	byStream := streamRates(prev, now)
	workers := slices.Clone(now.Workers)
	slices.SortStableFunc(workers, func(a, b Worker) int { return trueFirst(a.State != "active", b.State != "active") })
	for i, o := range workers {
		if i == top {
			fmt.Fprintf(t, "  and %d more: kvcluster workers\n", len(now.Workers)-top)
			break
		}
		if o.State == unknown {
			fmt.Fprintf(t, "  %s\t%s\t%s\t-\t\t-\t-\t%s\n", o.Instance, o.Rank, o.State, o.Remark)
			continue
		}
		perSecond := byStream[o.key()].events
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", o.Instance, o.Rank, o.State, Count(float64(o.Held)), bar(float64(o.Held)/float64(most), 16), Count(perSecond), lag(o.Lag), o.Remark)
	}
	return t.Flush()
}

func states(workers []Worker) string {
	m := map[string]int{}
	for _, w := range workers {
		m[w.State]++
	}
	var parts []string
	for _, s := range []string{"active", "pending", "buffering", "catching_up", "paused", "failed", unknown} {
		if m[s] > 0 {
			parts = append(parts, fmt.Sprintf("%s %d", s, m[s]))
		}
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, "   ")
}

func bar(share float64, width int) string {
	full := min(width, max(0, int(share*float64(width)+0.5)))
	return strings.Repeat("█", full) + strings.Repeat("·", width-full)
}

// Count shortens a number: 1234567 becomes 1.23M.
func Count(v float64) string {
	for _, u := range []struct {
		at   float64
		name string
	}{{1e9, "G"}, {1e6, "M"}, {1e3, "k"}} {
		if v >= u.at {
			return fmt.Sprintf("%.3g%s", v/u.at, u.name)
		}
	}
	return fmt.Sprintf("%.0f", v)
}

// Size formats a number of bytes.
func Size(b uint64) string {
	return units.CustomSize("%.4g %s", float64(b), 1024, []string{"B", "KiB", "MiB", "GiB", "TiB"})
}

func lag(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	if d >= time.Second {
		return d.Round(10 * time.Millisecond).String()
	}
	return d.Round(10 * time.Microsecond).String()
}
