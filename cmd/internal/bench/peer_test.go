package bench

import (
	"errors"
	"slices"
	"testing"
	"time"
)

// No peer is installed here, so only kvcluster's arm runs. A wrong answer is an error.
func TestPeerInItsShortForm(t *testing.T) {
	bin := buildCommand(t)
	for _, row := range peerRows() {
		t.Run(row.Name, func(t *testing.T) {
			t.Parallel()
			repetition, err := row.prepare(t.Context(), &peerBench{PeerConfig: PeerConfig{Ours: []string{bin}, Quick: true}, dir: t.TempDir()})
			if err != nil {
				t.Fatal(err)
			}
			figures, err := repetition(t.Context(), []string{armOne})
			if key := row.Measures[0].Key; err != nil || !(figures[key] > 0) {
				t.Errorf("no %s in %v: %v", key, figures, err)
			}
		})
	}
}

func TestSizeInItsShortForm(t *testing.T) {
	t.Parallel()
	r, err := MeasureSize(t.Context(), SizeConfig{
		Command: []string{buildCommand(t)}, Blocks: []int{sizeWorkers * sizeRun}, Repeat: 1, Settle: time.Millisecond, Progress: func(string) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	if measures := r.Rows[0].Measures; len(measures) != len(sizeMeasures) || slices.ContainsFunc(measures, func(m MeasureReport) bool { return !(m.Median > 0) }) {
		t.Errorf("measures: %+v", measures)
	}
}

func TestRatiosPairRunsOfOneRepetition(t *testing.T) {
	s := rowState{row: Row{Arms: []string{armOne, armDynamo}, Measures: compared(armOne, armDynamo, "rate", "", "", true, 7, 12)}, figures: map[string][]float64{}}
	s.addCompared(map[string]float64{"kvcluster.rate": 8, "dynamo.rate": 1})
	s.addCompared(map[string]float64{"kvcluster.rate": 16, "dynamo.rate": 4})
	if ratio := s.report().Measures[2]; !slices.Equal(ratio.Runs, []float64{8, 4}) || ratio.Verdict != VerdictMissed {
		t.Errorf("ratio: %+v", ratio)
	}
}

func TestRowsFollowTheGivenPeers(t *testing.T) {
	for _, c := range []struct {
		config PeerConfig
		rows   int // 0 = a usage error
	}{
		{PeerConfig{Python: "p"}, 6},
		{PeerConfig{Chain: "c"}, 2},
		{PeerConfig{Python: "p", Chain: "c", Only: []string{"chain"}}, 1},
		{PeerConfig{Python: "p", Only: []string{"chain"}}, 0},
		{PeerConfig{Python: "p", Only: []string{"lag", "lagg"}}, 0},
		{PeerConfig{}, 0},
	} {
		if rows, err := c.config.selectRows(); len(rows) != c.rows || errors.Is(err, ErrJob) != (c.rows == 0) {
			t.Errorf("%+v: %d rows, error %v", c.config, len(rows), err)
		}
	}
}

func TestChurnInItsShortForm(t *testing.T) {
	t.Parallel()
	r, err := MeasureChurn(t.Context(), ChurnConfig{Command: []string{buildCommand(t)}, Cores: 8, Operations: 1, Progress: func(string) {}})
	if err != nil || !(r.Rows[0].Measures[0].Median > 0) {
		t.Errorf("report %+v, error %v", r, err)
	}
}
