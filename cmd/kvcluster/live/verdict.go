package live

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// verdictLines writes the health, and then each problem once.
func verdictLines(w io.Writer, now *Snapshot, columns int) {
	line := func(label, text string) {
		fmt.Fprintf(w, "  %-9s %s\n", client.Printable(label), wrap(client.Printable(text), columns))
	}
	cannotLose := now.CannotLose
	if c := now.Cluster; c != nil && len(c.Machines) > 0 && c.Machines[0].Only {
		cannotLose = cmp.Or(cannotLose, "this machine: all nodes run on it")
	}
	switch {
	case len(now.Problems) == 0 && cannotLose == "":
		line("health", "good")
	case len(now.Problems) == 0:
		line("health", "good; cannot lose "+cannotLose)
	case now.Problems[0].Severity == api.Critical:
		line("health", "CRITICAL: scores or requests are affected")
	default:
		line("health", "WARNING: serving, but needs attention")
	}
	for _, p := range mergeProblems(now.Problems, now.worstFirst()) {
		line(p.Severity, p.Text)
	}
	for _, note := range mergeProblems(append(shareNotes(now.Nodes), resyncNotes(now.Nodes)...), now.Nodes) {
		line("note", note.Text)
	}
	if len(now.Problems) > 0 {
		if cannotLose != "" {
			line("note", "cannot lose "+cannotLose)
		}
		fmt.Fprintln(w)
	}
}

// shareNotes says why nodes have fewer streams than their share. Dead and quarantined nodes are problems already.
func shareNotes(nodes []api.Member) (notes []api.Problem) {
	for _, n := range nodes {
		if n.Alive && n.Reason == "" && n.BelowShare.Reason != "" {
			notes = append(notes, api.Problem{Node: n.Name, Text: n.Name + " has less than its share: " + n.BelowShare.Reason})
		}
	}
	return notes
}

// figure matches a number or a duration.
var figure = regexp.MustCompile(`\d[\w.]*`)

// maxAlso bounds the further nodes that a problem names.
const maxAlso = 5

// mergeProblems joins the problems that differ only in their node and figures. It keeps the text of the node that
// comes first in nodes, and names the others.
func mergeProblems(problems []api.Problem, nodes []api.Member) []api.Problem {
	var keys []string
	groups := map[string][]api.Problem{}
	for _, p := range problems {
		key := p.Text
		if p.Node != "" {
			key = figure.ReplaceAllString(strings.TrimSuffix(strings.TrimPrefix(p.Text, p.Node), p.Node), "")
		}
		if groups[key] == nil {
			keys = append(keys, key)
		}
		groups[key] = append(groups[key], p)
	}
	position := map[string]int{}
	for i, n := range nodes {
		position[n.Name] = i
	}
	var merged []api.Problem
	for _, key := range keys {
		group := groups[key]
		slices.SortStableFunc(group, func(a, b api.Problem) int { return cmp.Compare(position[a.Node], position[b.Node]) })
		first := group[0]
		if first.Node != "" && len(group) > 1 {
			first.Text += " (also " + nodesOf(group[1:]) + ")"
		}
		merged = append(merged, first)
	}
	return merged
}

func nodesOf(problems []api.Problem) string {
	var names []string
	for _, p := range problems[:min(len(problems), maxAlso)] {
		names = append(names, p.Node)
	}
	text := strings.Join(names, ", ")
	if more := len(problems) - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// unknown is shown for a stream that no ingest node reports. The API calls it pending.
const unknown = "unknown"

// StreamState returns the state of a rank's stream for display.
func StreamState(l api.Listener) string {
	if l.Stream == nil && l.Status == "pending" {
		return unknown
	}
	return l.Status
}

// Remarks returns what is known about a rank's stream, most urgent first, and then its doubts.
func Remarks(l api.Listener) []string {
	if strings.HasPrefix(l.Endpoint, api.UnindexedEndpoint) { // it has no stream, and no score to doubt
		return []string{standInRemark(l)}
	}
	remarks := streamRemarks(l)
	for _, d := range l.Doubts {
		remarks = append(remarks, fmt.Sprintf("score may be %s (%s): %s", d.Direction(), d.Reason, d.Text))
	}
	return remarks
}

func standInRemark(l api.Listener) string {
	if l.ServingURL == "" {
		return "discovery cannot use this pod: " + l.UnindexedReason
	}
	return "stands in for an engine without cache scores: " + cmp.Or(l.UnindexedReason, "see the log of kvcluster discover")
}

func streamRemarks(l api.Listener) []string {
	switch state := StreamState(l); {
	case state == unknown:
		return []string{"scores may be missing: no ingest node reports this stream"}
	case l.LastError != "":
		return slices.Concat([]string{l.LastError}, l.Warnings, l.Notes)
	case state == "pending" && len(l.Warnings) == 0:
		return slices.Concat([]string{"connecting"}, l.Notes)
	case len(l.Warnings) > 1 && slices.Index(l.WarningKinds, "silent") == 0: // an idle engine must not hide a loss
		return slices.Concat(l.Warnings[1:], l.Warnings[:1], l.Notes)
	}
	return slices.Concat(l.Warnings, l.Notes)
}

// Role returns a member's Raft role for display.
func Role(m api.Member) string {
	if m.Role == "follower" {
		return "non-voter"
	}
	return m.Role
}
