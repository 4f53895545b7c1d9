package live

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// The worst models are shown in full, and the next ones get a row each.
	maxFullModels, maxModelRows = 3, 20
	// The page follows the terminal's width within these bounds. A pipe gets the widest.
	minMissColumns, maxMissColumns = 32, 80
	// textColumn is where the text beside a label begins.
	textColumn = len(indent) - 1
	// minRange is the least doubt that turns a share into a range.
	minRange = 0.01
)

// outcomeMarks differ in shape, so the bar needs no color.
var outcomeMarks = map[string]string{
	"device": "█", "host": "▓", "disk": "▒", "pool": "░", "evicted": "x", "changed_prefix": "~", "new": "·", "unknown": "?",
}

// Misses writes why the models' prompts miss the caches, the worst model first. Unless all is set, it abridges a long list.
func Misses(w io.Writer, models []api.ModelMisses, all bool) error {
	_, _, columns := terminal(w)
	_, err := io.WriteString(w, missesText(models, all, cmp.Or(columns, maxMissColumns)))
	return err
}

func missesText(models []api.ModelMisses, all bool, columns int) string {
	models = slices.Clone(models)
	slices.SortStableFunc(models, func(a, b api.ModelMisses) int {
		return cmp.Or(trueFirst(a.Collapsed, b.Collapsed), cmp.Compare(avoidableMisses(&b), avoidableMisses(&a)))
	})
	full := min(len(models), maxFullModels)
	if all {
		full = len(models)
	}
	p := missPage{columns: min(max(columns, minMissColumns), maxMissColumns)}
	for i := range full {
		if i > 0 {
			p.WriteString("\n")
		}
		p.model(&models[i])
	}
	if full < len(models) {
		p.table(models[full:])
	}
	return p.String()
}

// avoidableMisses returns the tokens that larger caches, stable prefixes and better routing could have hit.
func avoidableMisses(m *api.ModelMisses) float64 {
	return float64(m.PromptTokens) * (m.Outcomes.Evicted + m.Outcomes.ChangedPrefix + m.OtherWorker)
}

// missPage collects lines of at most columns characters. Only a longer word, such as a name, exceeds that.
type missPage struct {
	strings.Builder
	columns int
}

func (p *missPage) line(label, text string) {
	fmt.Fprintf(p, "  %-9s %s\n", label, text)
}

func (p *missPage) paragraph(label, text string) { p.line(label, wrap(text, p.columns)) }

func (p *missPage) model(m *api.ModelMisses) {
	fmt.Fprintln(p, modelLabel(m, client.Printable))
	rate := shareText(m.HitRate)
	if m.MaybeHeld >= minRange {
		rate += " to " + shareText(m.HitRate+m.MaybeHeld)
	}
	if m.Collapsed {
		rate += ", COLLAPSED"
	}
	p.line("hit rate", rate)
	p.line("tokens", outcomeBar(&m.Outcomes, p.columns-textColumn))
	p.legend(&m.Outcomes)
	if ages := m.EvictedAfter; ages != nil {
		p.paragraph("evicted", fmt.Sprintf("last used %s earlier (median); 90%% within %s", age(ages.P50Seconds), age(ages.P90Seconds)))
	}
	if changes := changesText(m); changes != "" {
		p.paragraph("changed", changes)
	}
	if parts := routersText(m); parts != "" {
		p.paragraph("routers", parts)
	}
	if m.Queries > 0 {
		p.curve(m)
	}
	p.paragraph("window", windowText(m))
	p.paragraph("advice", client.Printable(m.Advice))
}

func changesText(m *api.ModelMisses) string {
	var parts []string
	if m.DivergesAt != nil {
		parts = append(parts, fmt.Sprintf("prompts diverge within tokens %d to %d (median)", *m.DivergesAt+1, *m.DivergesAt+uint64(m.BlockSize)))
	}
	if m.MaybeChanged >= minRange {
		parts = append(parts, "up to "+shareText(m.Outcomes.ChangedPrefix+m.MaybeChanged)+", because hashes do not show text that has moved")
	}
	return strings.Join(parts, "; ")
}

// legend keeps each mark on one line with its name and share.
func (p *missPage) legend(o *api.Outcomes) {
	line := ""
	for name, share := range o.All {
		if share <= 0 {
			continue
		}
		entry := outcomeMarks[name] + " " + strings.ReplaceAll(name, "_", " ") + " " + shareText(share)
		if line != "" && textColumn+utf8.RuneCountInString(line+entry) > p.columns {
			p.line("", strings.TrimSpace(line))
			line = ""
		}
		line += entry + "   "
	}
	if line != "" {
		p.line("", strings.TrimSpace(line))
	}
}

func (p *missPage) curve(m *api.ModelMisses) {
	title := "best possible hit rate"
	if m.MaybeHeld >= minRange {
		title += fmt.Sprintf(", or up to %.0f points more", 100*m.MaybeHeld)
	}
	p.paragraph("capacity", fmt.Sprintf("%s; the workers hold %s tokens now", title, Count(float64(m.CachedTokens))))
	row := func(capacity string, rate float64) {
		figures := fmt.Sprintf("%-9s %4s ", capacity, shareText(rate))
		p.line("", figures+bar(rate, p.columns-textColumn-len(figures)))
	}
	for _, point := range m.Curve {
		capacity := fmt.Sprintf("%gx", point.Capacity)
		if point.Capacity == 1 {
			capacity = "now"
		}
		row(capacity, point.HitRate)
	}
	row("unlimited", m.Unlimited)
}

func (p *missPage) table(models []api.ModelMisses) {
	t := tabwriter.NewWriter(p, 0, 0, 2, ' ', 0)
	const figureColumns = len("  HITS  changed_prefix")
	width := p.columns - figureColumns
	fmt.Fprint(t, "\nMODEL\tHITS\tCAUSE\n")
	shown := models[:min(len(models), maxModelRows)]
	for i := range shown {
		m := &shown[i]
		name := modelLabel(m, func(label string) string { return shorten(label, width) })
		fmt.Fprintf(t, "%s\t%s\t%s\n", name, shareText(m.HitRate), client.Printable(m.Cause))
	}
	_ = t.Flush() // a Builder never fails
	if omitted := len(models) - len(shown); omitted > 0 {
		fmt.Fprintf(p, "and %d more; --json has all\n", omitted)
	}
	p.WriteString("--model NAME shows one in full\n")
}

// modelLabel names a model with its routing group. escape makes that fit for the terminal.
func modelLabel(m *api.ModelMisses, escape func(string) string) string {
	if m.Group == "" || m.Group == "default" {
		return escape(m.Model)
	}
	return escape(m.Model + " (" + m.Group + ")")
}

// outcomeBar rounds the outcomes' ends instead of their lengths, so that the lengths add up to width.
func outcomeBar(o *api.Outcomes, width int) string {
	var b strings.Builder
	sum, drawn := 0.0, 0
	for name, share := range o.All {
		sum += share
		end := min(width, max(drawn, int(math.Round(sum*float64(width)))))
		b.WriteString(strings.Repeat(outcomeMarks[name], end-drawn))
		drawn = end
	}
	return b.String()
}

func routersText(m *api.ModelMisses) string {
	var parts []string
	if m.OtherWorker > 0 {
		loss := shareText(m.OtherWorker) + " were held only by another worker"
		if m.OtherWorkerEstimated {
			loss += " (estimated)"
		}
		parts = append(parts, loss)
	}
	if m.Pulled > 0 {
		parts = append(parts, shareText(m.Pulled)+" were pulled from another worker")
	}
	if m.Unscored > 0 {
		parts = append(parts, shareText(m.Unscored)+" were routed without scores")
	}
	return strings.Join(parts, "; ")
}

// minIdleSeconds is above the time that a node's figures take to reach the measuring node.
const minIdleSeconds = 15

func windowText(m *api.ModelMisses) string {
	queries := Count(float64(m.Queries)) + " queries"
	if m.Queries == 1 {
		queries = "1 query"
	}
	text := fmt.Sprintf("%s, %s, %s tokens; misses ±%.1f points",
		age(float64(m.WindowSeconds)), queries, Count(float64(m.PromptTokens)), 100*m.Error)
	if m.IdleSeconds >= minIdleSeconds {
		text += "; no query for " + age(float64(m.IdleSeconds))
	}
	if m.Restarted {
		text += "; the history began only " + age(float64(m.HistorySeconds)) + " ago"
	}
	if m.SequenceHashes {
		text += "; queries have sequence hashes, so changed prefixes count as new"
	}
	return text
}

func shareText(share float64) string {
	if share > 0 && share < 0.005 {
		return "<1%"
	}
	return fmt.Sprintf("%.0f%%", 100*share)
}

func age(seconds float64) string {
	if seconds < 1 {
		return "<1s"
	}
	return (time.Duration(math.Round(seconds)) * time.Second).String()
}
