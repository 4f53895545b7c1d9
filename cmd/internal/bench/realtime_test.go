package bench

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

func TestRealtimeInItsShortForm(t *testing.T) {
	t.Parallel()
	bin := []string{buildCommand(t)}
	for row, baseline := range map[string][]string{"one": bin, "idle": nil, "proxy": nil, "picker": nil} {
		t.Run(row, func(t *testing.T) {
			t.Parallel()
			r, err := MeasureRealtime(t.Context(), PeerConfig{Ours: bin, Baseline: baseline, Only: []string{row}, Repeat: 1, Quick: true})
			if err != nil {
				t.Fatal(err)
			}
			rows := realtimeRows(map[bool]string{true: armRelease}[baseline != nil])
			want := rows[slices.IndexFunc(rows, func(r peerRow) bool { return r.Name == row })].Measures
			got := r.Rows[0].Measures
			if _, err := json.Marshal(r); err != nil || len(got) != len(want) || slices.ContainsFunc(got, func(m MeasureReport) bool { return len(m.Runs) != 1 }) {
				t.Errorf("measures %+v, want %d: %v", got, len(want), err)
			}
		})
	}
}

func TestPacedClusterInItsShortForm(t *testing.T) {
	t.Parallel()
	b := &peerBench{PeerConfig: PeerConfig{Ours: []string{buildCommand(t)}, Quick: true}, dir: t.TempDir()}
	a, err := b.startPaced(t.Context(), armOne, 3, b.fleet())
	if err != nil {
		t.Fatal(err)
	}
	defer a.close()
	r := pacedRun{pacedArm: a, batchRate: 1000, queryRate: 20, window: b.window(), figures: map[string]float64{}}
	if err := errors.Join(r.measure(t.Context(), false), a.verify(t.Context())); err != nil {
		t.Fatal(err)
	}
	if f := r.figures; !(0 < f["busiest"] && f["busiest"] < f["cores"] && 0 < f["lag50"] && f["lag50"] <= f["lag99"]) {
		t.Errorf("figures: %v", f)
	}

	wrong := a.fleet.Newest(0)
	wrong.Cached -= pacedfleet.BlockSize
	if err := a.check(t.Context(), 0, wrong); !errors.Is(err, ErrWrongAnswers) {
		t.Errorf("a score that is one block off: %v", err)
	}
}
