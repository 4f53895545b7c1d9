package report

// Row describes one row of a report.
type Row struct {
	Name, Title string
	Measures    []Measure
	// Table names a table, in which the row is printed as one line. Its rows are adjacent, and tabs divide their titles into cells.
	Table string
}

// Series collects the repetitions of one row.
type Series struct {
	Row
	Inputs  string
	Repeat  int
	Invalid []string
	Figures map[string][]float64
}

// Figures are the results of one repetition, by key.
type Figures = map[string]float64

// Add adds a repetition.
func (s *Series) Add(figures Figures) {
	s.Repeat++
	for key, v := range figures {
		s.AddRuns(key, v)
	}
}

// AddRuns adds values of one figure.
func (s *Series) AddRuns(key string, runs ...float64) {
	if s.Figures == nil {
		s.Figures = map[string][]float64{}
	}
	s.Figures[key] = append(s.Figures[key], runs...)
}

// AddMeasure adds a measure with all its runs.
func (s *Series) AddMeasure(m Measure, runs []float64) {
	s.Measures = append(s.Measures, m)
	s.AddRuns(m.Key, runs...)
}

// Spreads summarizes each figure.
func (s *Series) Spreads() map[string]Spread {
	spreads := map[string]Spread{}
	for key, runs := range s.Figures {
		spreads[key] = NewSpread(runs)
	}
	return spreads
}

// Report summarizes the repetitions and gives each measure its verdict.
func (s *Series) Report() RowReport {
	r := RowReport{Name: s.Name, Title: s.Title, Table: s.Table, Inputs: s.Inputs, Repeat: s.Repeat, Invalid: s.Invalid, Figures: s.Spreads()}
	for _, m := range s.Measures {
		if runs := s.Figures[m.Key]; len(runs) > 0 {
			sp := NewSpread(runs)
			r.Measures = append(r.Measures, MeasureReport{Measure: m, Spread: sp, Verdict: m.Verdict(sp.Median)})
		} else if m.AtLeast != 0 {
			// A target without a measurement counts as missed.
			r.Measures = append(r.Measures, MeasureReport{Measure: m, Verdict: VerdictMissed})
		}
	}
	return r
}
