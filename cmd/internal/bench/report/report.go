package report

import "time"

// Report is the result of a benchmark that consists of rows.
type Report struct {
	Name      string      `json:"name,omitempty"` // of the benchmark; empty = index
	Time      time.Time   `json:"time"`
	Host      Host        `json:"host"`
	Trace     string      `json:"trace"`
	Generated bool        `json:"generated"`
	List      string      `json:"op_list"`
	Checksum  Hex         `json:"op_checksum"`
	Quick     bool        `json:"quick"`
	Repeat    int         `json:"repeat"`
	Rows      []RowReport `json:"rows"`
}

// RowReport has the figures of one row.
type RowReport struct {
	Name     string          `json:"name"`
	Title    string          `json:"title"`
	Inputs   string          `json:"inputs"`
	Repeat   int             `json:"repeat"`
	Invalid  []string        `json:"invalid,omitempty"` // why repetitions were discarded
	Measures []MeasureReport `json:"measures"`
	// Figures has every figure, including those that have no measure.
	Figures map[string]Spread `json:"figures"`
}

// MeasureReport is a measure with its runs and its verdict.
type MeasureReport struct {
	Measure
	Spread
	Verdict string `json:"verdict"`
}

// Missed counts the measures that miss their target.
func (r *Report) Missed() int {
	n := 0
	for i := range r.Rows {
		for j := range r.Rows[i].Measures {
			if r.Rows[i].Measures[j].Verdict == VerdictMissed {
				n++
			}
		}
	}
	return n
}
