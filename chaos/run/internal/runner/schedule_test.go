package runner

import (
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func mustSchedule(t *testing.T, seed uint64, n int, selected ...string) []unit {
	t.Helper()
	units, err := schedule(seed, n, selected)
	if err != nil {
		t.Fatal(err)
	}
	return units
}

func TestScheduleCoversKindsEvenly(t *testing.T) {
	faults := 10*len(kinds) + 10
	for seed := range uint64(20) {
		counts, total := map[string]int{}, 0
		for _, share := range deal(mustSchedule(t, seed, faults), 1+int(seed%7)) {
			members := clusterSize
			for _, s := range slices.Concat(share...) {
				counts[s.Kind]++
				total++
				switch {
				case strings.HasSuffix(s.Kind, "join"):
					members++
				case strings.HasSuffix(s.Kind, "leave"):
					members--
				case members != clusterSize:
					t.Fatalf("seed %d: %s meets %d members", seed, s.Kind, members)
				}
				if members > hosts || members < clusterSize-1 {
					t.Fatalf("seed %d: %d members after %s", seed, members, s.Kind)
				}
			}
		}
		for _, name := range Kinds() {
			if least := faults / len(kinds); counts[name] < max(10, least) || counts[name] > least+1 || total < faults || total > faults+1 {
				t.Errorf("seed %d: %s is %d of %d faults", seed, name, counts[name], total)
			}
		}
	}
}

func TestScheduleFollowsSeedAndSelection(t *testing.T) {
	if a := mustSchedule(t, 7, 50); !reflect.DeepEqual(a, mustSchedule(t, 7, 50)) || reflect.DeepEqual(a, mustSchedule(t, 8, 50)) {
		t.Error("the seed does not determine the schedule")
	}
	var got []string
	for _, s := range slices.Concat(mustSchedule(t, 1, 0, "pause", "leave", "pause")...) {
		got = append(got, s.Kind)
	}
	if slices.Sort(got); !slices.Equal(got, []string{"join", "leave", "pause"}) {
		t.Errorf("one round has %v", got)
	}
	if _, err := schedule(1, 1, []string{"flood"}); err == nil || !strings.Contains(err.Error(), `"flood": choose from kill-one`) {
		t.Errorf("unknown kind: %v", err)
	}
}

func TestRollingRestartGetsASmallClusterAndSpreadDowntimes(t *testing.T) {
	pause, kill, roll := unit{{Kind: "pause"}}, unit{{Kind: "kill-one"}}, unit{{Kind: "rolling-restart"}}
	if got := deal([]unit{pause, roll, kill}, 2); !reflect.DeepEqual(got, [][]unit{{pause, kill}, {roll}}) {
		t.Errorf("shares: %v", got)
	}
	if got := sameSetup([]unit{pause, kill, roll}); len(got) != 2 || roll.setup().nodes() != smallSize {
		t.Errorf("the first cluster runs %v", got)
	}
	for seed := range uint64(100) {
		down := downtimes(rand.New(rand.NewPCG(seed, 0)), smallSize)
		if slices.Sort(down); down[0] < time.Second || down[0] > 2200*time.Millisecond || down[2] < 4600*time.Millisecond || down[2] > 10*time.Second {
			t.Errorf("seed %d: downtimes %v", seed, down)
		}
	}
}

func TestReplacementClusterSkipsTheRestOfAPair(t *testing.T) {
	units := []unit{{{Kind: "pause"}}, {{Kind: "join"}, {Kind: "leave"}}, {{Kind: "kill-one"}}}
	for done, want := range []int{3, 2, 1, 1, 0, 0} {
		if got := remaining(units, done); !reflect.DeepEqual(got, units[len(units)-want:]) {
			t.Errorf("after %d steps: %v", done, got)
		}
	}
}

func TestManualListsEveryKindWithItsProblems(t *testing.T) {
	page, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range kinds {
		_, row, found := strings.Cut(string(page), "\n| `"+k.name+"` |")
		row, _, _ = strings.Cut(row, "\n")
		if !found || slices.ContainsFunc(k.problems, func(p string) bool { return !strings.Contains(row, "`"+p+"`") }) {
			t.Errorf("chaos/run/README.md needs a row for %s with the problems %v", k.name, k.problems)
		}
	}
}
