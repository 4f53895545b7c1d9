package misses

import (
	"fmt"

	"github.com/kvcluster/kvcluster/router/api"
)

// way is how a prompt differs from the earlier one that it was made from.
type way uint8

const (
	varied         way = iota // a short text differs, and the rest is about in its place
	shiftedBack               // text was inserted
	shiftedForward            // text was removed
	summarized                // text was replaced by a shorter one
	reordered
	numWays
)

// changes is what the sketches of a period have shown, in missed tokens.
type changes struct {
	missed    float64 // by the prompts with a sketch
	explained float64 // the part of those that had enough anchors

	// These are parts of missed. The rest had been sent after the same prefix, or is not explained.
	fresh, borrowed float64
	byWay           [numWays]float64
	swapped         float64 // the part of byWay whose earlier place has other, held text
	steady          float64 // the part of byWay[varied] that many prompts in a row had in the same place
}

func (c *changes) add(o *changes) {
	c.missed += o.missed
	c.explained += o.explained
	c.fresh += o.fresh
	c.borrowed += o.borrowed
	c.swapped += o.swapped
	c.steady += o.steady
	for i := range c.byWay {
		c.byWay[i] += o.byWay[i]
	}
}

func (c *changes) changed() (sum float64) {
	for _, tokens := range c.byWay {
		sum += tokens
	}
	return sum
}

func (c *changes) forward() float64 { return c.byWay[shiftedForward] + c.byWay[summarized] }

// shortened returns the excess of forward shifts. A text of varying length shifts the rest as often back as forward.
func (c *changes) shortened() float64 { return max(c.forward()-c.byWay[shiftedBack], 0) }

func (c *changes) varying() float64 { return c.changed() - c.shortened() - c.byWay[reordered] }

// retrievedPerSwapped is how much moved text each swapped token stands for. With two or three documents in a prompt,
// most look like text after a varying one, and only the swapped ones show that they are retrieved. The factor covers
// generated libraries of up to 2,000 documents.
const retrievedPerSwapped = 6

// retrieved returns the part of varying that no client could move to the start of its prompts. Documents change their
// place, so steady text is no such part, however much a model's other prompts retrieve.
func (c *changes) retrieved() float64 {
	return min(retrievedPerSwapped*c.swapped, c.varying()-c.steady)
}

// minSummarized is the part of the shortened prompts that must show new text for a compaction. A short summary often
// has no anchor.
const minSummarized = 0.25

// kind returns the value of api.ModelMisses.Change that has cost most.
func (c *changes) kind() string {
	shortened, varying := c.shortened(), c.varying()-c.retrieved()
	switch {
	case varying >= max(shortened, c.byWay[reordered]):
		return api.ChangeVaryingText
	case c.byWay[reordered] >= shortened:
		return api.ChangeReordered
	case c.byWay[summarized] >= minSummarized*c.forward():
		return api.ChangeCompaction
	}
	return api.ChangeSlidingWindow
}

// shareOfMissed converts tokens of t.changes to a share of t.Missed. Those lag behind, because sketches must settle.
func (t *totals) shareOfMissed(tokens float64) float64 {
	return ratio(tokens, t.changes.missed) * ratio(float64(t.Sketched), float64(t.Missed))
}

// withChanges corrects the causes that block hashes give, which are parts of t.Missed. Block hashes find the text that
// kept its place within its blocks, whether changed or borrowed. Sketches find the shifted text too. The
// unheld part of the unknown tokens stays.
func (t *totals) withChanges(c api.Outcomes, unheld float64) api.Outcomes {
	// An evicted prompt also seems changed if another had its text since, so it must leave the fresh text as new.
	available := c.ChangedPrefix + c.New + c.Unknown - unheld - t.shareOfMissed(t.changes.fresh)
	retrieved := t.changes.retrieved()
	bySketches := min(t.shareOfMissed(t.changes.changed()-retrieved), available)
	byBlocks := c.ChangedPrefix - t.shareOfMissed(t.changes.borrowed+retrieved)
	gain := max(bySketches, byBlocks, 0) - c.ChangedPrefix
	fromNew := min(gain, c.New)
	c.ChangedPrefix += gain
	c.New -= fromNew
	c.Unknown = max(c.Unknown-(gain-fromNew), 0)
	return c
}

// describeChanges completes a report that has the outcomes of a window. causes are the parts of w.Missed.
func (r *report) describeChanges(w *tally, causes *api.Outcomes) {
	missed := ratio(float64(w.Missed), float64(w.tokens()))
	// A query without a sketch may be changed itself, and may also hide the earlier use of a sketched one's text.
	doubtful := min(2*(1-w.shareOfMissed(w.changes.explained)), 1)
	r.Unsketched = missed * causes.New * doubtful
	if r.Outcomes.ChangedPrefix == 0 {
		return
	}
	r.DivergesAt = new(uint64(w.divergesAt.quantile(0.5)) * uint64(r.BlockSize))
	afterChange := missed * ratio(w.Scans.AfterChange, w.Scans.Missed)
	r.MaybeChanged = min(max(afterChange-r.Outcomes.ChangedPrefix, 0), r.Unsketched)
	if w.shareOfMissed(w.changes.changed()-w.changes.retrieved()) >= causes.ChangedPrefix/2 {
		r.Change = w.changes.kind()
	}
}

// maybeChanged returns the value of api.ModelMisses.MaybeChanged. In a report, that field has only the tokens that
// follow a block which was recognized, because release 1.2 refuses it without DivergesAt.
func (r *report) maybeChanged() float64 { return max(r.MaybeChanged, r.Unsketched) }

func (r *report) onChangedPrefix() string {
	loss := percent(r.Outcomes.ChangedPrefix) + " of the tokens"
	if r.maybeChanged() >= worthAdvice {
		loss += fmt.Sprintf(" (up to %s if the change varies in length)", percent(r.Outcomes.ChangedPrefix+r.maybeChanged()))
	}
	loss += " miss although they were sent before"
	first, last := *r.DivergesAt+1, *r.DivergesAt+uint64(r.BlockSize)
	switch r.Change {
	case api.ChangeSlidingWindow:
		return fmt.Sprintf("Conversations drop their oldest turns as a sliding window, so %s: "+
			"drop many turns at once, and only append in between.", loss)
	case api.ChangeCompaction:
		return fmt.Sprintf("Compaction replaces old turns by a summary, so %s: "+
			"compact less often, and keep fewer turns after the summary.", loss)
	case api.ChangeReordered:
		return fmt.Sprintf("Tools or other parts change their order from about token %d, so %s: "+
			"send them in one fixed order, such as by name.", first, loss)
	case api.ChangeVaryingText:
		return fmt.Sprintf("Prompts change in tokens %d to %d, so %s: "+
			"move what varies there, such as a name or a timestamp, to the end.", first, last, loss)
	}
	return fmt.Sprintf("Prompts change in tokens %d to %d, so %s: "+
		"move a timestamp there to the end, keep the order of tools fixed, or rewrite the history less often.", first, last, loss)
}

func (r *report) onMaybeChanged() string {
	return fmt.Sprintf("%s of the tokens are either new, or follow a change of varying length in tokens %d to %d: compare two prompts there.",
		percent(r.maybeChanged()), *r.DivergesAt+1, *r.DivergesAt+uint64(r.BlockSize))
}

// onUnsketched qualifies the advice that a model's prompts are new. It is empty unless much of that lacks evidence.
func (r *report) onUnsketched() string {
	if r.Unsketched < severeLoss {
		return ""
	}
	return fmt.Sprintf(" But up to %s may be a rewritten history, which block hashes alone do not show.",
		percent(r.Outcomes.ChangedPrefix+r.Unsketched))
}
