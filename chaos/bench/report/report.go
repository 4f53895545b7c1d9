package report

import (
	"errors"
	"fmt"
	"time"
)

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

// New returns a report without rows. trace is "" for a generated one.
func New(name, trace string, quick bool, repeat int) *Report {
	return &Report{Name: name, Time: time.Now().UTC().Truncate(time.Second), Host: ThisHost(), Trace: trace, Generated: trace == "", Quick: quick, Repeat: repeat}
}

// Add adds a finished row.
func (r *Report) Add(s Series) { r.Rows = append(r.Rows, s.Report()) }

// RowReport has the figures of one row.
type RowReport struct {
	Name     string          `json:"name"`
	Title    string          `json:"title"`
	Table    string          `json:"table,omitempty"` // see Row.Table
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

// CheckTargets returns an error that names each measure which misses its target.
func (r *Report) CheckTargets() (err error) {
	for _, row := range r.Rows {
		for _, m := range row.Measures {
			if m.Verdict == VerdictMissed {
				err = errors.Join(err, fmt.Errorf("%s: %s misses its target of %s %s", row.Name, m.Title, m.show(m.AtLeast), m.Unit))
			}
		}
	}
	return err
}
