package compare

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

func TestRatiosPairRunsOfOneRepetition(t *testing.T) {
	s := report.Series{Row: report.Row{Measures: Measures(ArmOne, ArmDynamo, "rate", "", "", true, 7, 12)}}
	s.Add(withRatios(report.Figures{"kvcluster.rate": 8, "dynamo.rate": 1}, ArmDynamo))
	s.Add(withRatios(report.Figures{"kvcluster.rate": 16, "dynamo.rate": 4}, ArmDynamo))
	if ratio := s.Report().Measures[2]; !slices.Equal(ratio.Runs, []float64{8, 4}) || ratio.Verdict != report.VerdictMissed {
		t.Errorf("ratio: %+v", ratio)
	}
}
