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

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// memberText summarizes a member's role, partitions, streams and blocks.
func memberText(n api.Member) string {
	state := Role(n)
	switch {
	case !n.Alive:
		state = "DEAD"
	case n.Phase != "active":
		state = n.Phase
	}
	text := fmt.Sprintf("%-9s %d of %d partitions ready   %d stream", state, n.Ready, n.Partitions, n.Sources)
	if n.Sources != 1 {
		text += "s"
	}
	if n.Blocks > 0 {
		text += fmt.Sprintf("   %s blocks", Count(float64(n.Blocks)))
	}
	return text
}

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
		now.At.Format(time.TimeOnly), now.alive(), len(now.Nodes), now.Streams["active"], len(now.Workers), Count(rate(prev, now, (*Snapshot).events)),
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

func (s *Snapshot) events() uint64 { return s.Events }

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

// maxNodes and maxLanes limit the rows for nodes and lanes, so that the table fits on one screen.
const maxNodes, maxLanes = 8, 4

// Table writes a full screen. top limits the lines for engines and workers; 0 omits both.
func Table(w io.Writer, title string, prev, now *Snapshot, top int) error {
	return table(w, title, prev, now, top, 0)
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

// table is Table for a screen with the given columns, as in wrap.
func table(w io.Writer, title string, prev, now *Snapshot, top, columns int) error {
	ready := "ready"
	if !now.Ready {
		ready = "NOT READY"
	}
	fmt.Fprintf(w, "kvcluster  %s  %s  %s  %s\n\n", now.Node, title, ready, now.At.Format(time.TimeOnly))
	health := "good"
	if p := now.problems(); len(p) > 0 {
		health = strings.Join(p, indent)
	}
	frail := now.Frail
	if c := now.Cluster; c != nil && len(c.Machines) > 0 && c.Machines[0].Only {
		frail = cmp.Or(frail, "this machine: all nodes run on it")
	}
	switch {
	case frail != "" && health == "good":
		health += "; cannot lose " + frail
	case frail != "":
		health += indent + "cannot lose " + frail
	}
	fmt.Fprintf(w, "  health    %s\n", wrap(health, columns))
	if c := now.Cluster; c != nil {
		leader := c.Leader
		if leader == "" {
			leader = "-"
		}
		fmt.Fprintf(w, "  cluster   leader %s   map index %d   log lag %d   changes %d   protocol %d\n", leader, c.MapIndex, c.LogLag, c.Changes, cmp.Or(c.Protocol, 7)) // protocol 7 does not report it
		fmt.Fprintf(w, "  sharding  striped partitions %d   owners per query %.1f   %s\n", c.Striped, c.OwnersPerQuery, balanceText(c))
	}
	if m := now.Matches; m != nil {
		fmt.Fprintf(w, "  matched   %s of queried blocks   last %d s: queries %s\n", percent(m.MatchedBlocks, m.QueriedBlocks), m.WindowSeconds, Count(float64(m.Queries)))
	}
	if now.Routing != nil && seesEngines(now.Routing.Routers) {
		routingLines(w, now.Routing)
	}
	fmt.Fprintf(w, "  streams   %s   degraded %d   gaps %d   orphans %d\n", states(now.Workers), now.Degraded, now.Gaps, now.Orphans)
	fmt.Fprintf(w, "  events    %s/s   batches %s/s   lag %s\n", Count(rate(prev, now, (*Snapshot).events)),
		Count(rate(prev, now, func(s *Snapshot) uint64 { return s.Batches })), lag(now.Lag))
	held := Count(float64(now.held()))
	if slices.ContainsFunc(now.Workers, func(w Worker) bool { return w.State == unknown }) {
		held = "at least " + held
	}
	fmt.Fprintf(w, "  held      %s blocks   device %s  host %s  disk %s  external %s\n", held,
		Count(float64(now.Held[0])), Count(float64(now.Held[1])), Count(float64(now.Held[2])), Count(float64(now.Held[3])))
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
	for i, n := range now.Nodes {
		if i == maxNodes {
			fmt.Fprintf(w, "            and %d more: kvcluster members\n", len(now.Nodes)-i)
			break
		}
		fmt.Fprintf(w, "  node %-4s %s\n", n.Name, memberText(n))
		if n.Load != nil {
			fmt.Fprintf(w, "            %s\n", loadText(n.Load))
		}
	}
	if r := now.Routing; r != nil {
		if err := routerTable(w, "  ", r.Routers, maxRouters); err != nil {
			return err
		}
		if top > 0 && len(r.Engines) > 0 {
			// The engines get half of the lines, or all if there is no room for two tables.
			rows := min(len(r.Engines), max(top/2, min(top, tableFrame)))
			if err := engineTable(w, "  ", r.Engines, rows, false); err != nil || len(now.Workers) == 0 {
				return err
			}
			top -= rows + tableFrame
		}
	}
	if top <= 0 {
		return nil
	}
	return workerTable(w, prev, now, top)
}

// tableFrame is the number of a table's lines besides its rows: a blank one, the header, and "and N more".
const tableFrame = 3

func workerTable(w io.Writer, prev, now *Snapshot, top int) error {
	fmt.Fprintln(w)
	if len(now.Workers) == 0 {
		hint := "kvcluster register --help"
		if now.Routing != nil && slices.ContainsFunc(now.Routing.Outages, func(o api.Outage) bool { return o.Loading > 0 }) {
			hint = "the router registers its engines once they have loaded"
		}
		_, err := fmt.Fprintf(w, "  no workers are registered (%s)\n", hint)
		return err
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "  WORKER\tRANK\tSTREAM\tHELD\t\tEVENTS/S\tLAG\t")
	most := max(1, now.Workers[0].Held)
	before := map[string]Worker{}
	if prev != nil {
		for _, o := range prev.Workers {
			before[o.Instance+"/"+o.Rank] = o
		}
	}
	for i, o := range now.Workers {
		if i == top {
			fmt.Fprintf(t, "  and %d more\t\t\t\t\t\t\t\n", len(now.Workers)-top)
			break
		}
		if o.State == unknown {
			fmt.Fprintf(t, "  %s\t%s\t%s\t-\t\t-\t-\t%s\n", o.Instance, o.Rank, o.State, o.Remark)
			continue
		}
		perSecond := 0.0
		if b, ok := before[o.Instance+"/"+o.Rank]; ok && o.Events >= b.Events {
			perSecond = float64(o.Events-b.Events) / now.At.Sub(prev.At).Seconds()
		}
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
	switch {
	case b >= 1<<30:
		return fmt.Sprintf("%.2f GiB", float64(b)/(1<<30))
	case b >= 1<<20:
		return fmt.Sprintf("%.1f MiB", float64(b)/(1<<20))
	}
	return fmt.Sprintf("%d KiB", b>>10)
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
