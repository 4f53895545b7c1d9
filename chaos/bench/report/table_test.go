package report

import (
	"strings"
	"testing"
)

func TestTableHasTheMeasuresOfAllRows(t *testing.T) {
	var rows []RowReport
	for _, key := range []string{"first", "second"} {
		s := Series{
			Row:     Row{Name: key, Table: "table", Measures: []Measure{{Key: key, Title: key}}},
			Figures: map[string][]float64{key: {7}},
		}
		rows = append(rows, s.Report())
	}
	var out strings.Builder
	if err := printTable(&out, rows); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(strings.Fields(out.String()), " "); !strings.HasSuffix(got, "first second 7 - - 7") {
		t.Errorf("got %q", got)
	}
}
