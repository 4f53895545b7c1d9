package report

import "math"

// Measure is one figure of a row.
type Measure struct {
	Key   string `json:"key"`
	Title string `json:"title"`
	Unit  string `json:"unit"`
	// AtLeast is the required target and Aim the stretch goal. Both are lower limits if HigherIsBetter
	// is set, and upper limits otherwise. A measure with neither has no verdict. Tables and charts show
	// no targets: only the JSON format and --strict have them.
	HigherIsBetter bool    `json:"higher_is_better"`
	AtLeast        float64 `json:"target,omitempty"`
	Aim            float64 `json:"aim,omitempty"`
	// Scale divides the figure for display; 0 = 1.
	Scale float64 `json:"-"`
	// MedianOnly omits the range in a Row.Table.
	MedianOnly bool `json:"-"`
	// Prototype is the figure that the design's prototype reached, as text.
	Prototype string `json:"prototype,omitempty"`
}

// Verdicts of a measure.
const (
	VerdictAim    = "aim"
	VerdictMet    = "met"
	VerdictMissed = "MISSED"
	VerdictNone   = "-" // no target
)

// Verdict compares a value with the target and the aim.
func (m *Measure) Verdict(v float64) string {
	reaches := func(limit float64) bool {
		if m.HigherIsBetter {
			return v >= limit
		}
		return v <= limit
	}
	switch {
	case m.AtLeast == 0 && m.Aim == 0 || math.IsNaN(v):
		return VerdictNone
	case m.Aim != 0 && reaches(m.Aim):
		return VerdictAim
	case reaches(m.AtLeast):
		return VerdictMet
	}
	return VerdictMissed
}
