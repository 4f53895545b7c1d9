package compare

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

func TestRatiosPairRunsOfOneRepetition(t *testing.T) {
	s := report.Series{Row: report.Row{Arms: []string{ArmOne, ArmDynamo}, Measures: Measures(ArmOne, ArmDynamo, "rate", "", "", true, 7, 12)}, Figures: map[string][]float64{}}
	s.AddCompared(map[string]float64{"kvcluster.rate": 8, "dynamo.rate": 1})
	s.AddCompared(map[string]float64{"kvcluster.rate": 16, "dynamo.rate": 4})
	if ratio := s.Report().Measures[2]; !slices.Equal(ratio.Runs, []float64{8, 4}) || ratio.Verdict != report.VerdictMissed {
		t.Errorf("ratio: %+v", ratio)
	}
}

func TestInterleaveRotatesTheArms(t *testing.T) {
	got := make([][]int, 2)
	for repetition, arm := range Interleave(2, 3) {
		got[repetition] = append(got[repetition], arm)
	}
	if want := [][]int{{0, 1, 2}, {1, 2, 0}}; !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("arms %v, want %v", got, want)
	}
}
