package control

import (
	"strings"
	"testing"
)

// words returns all words of a length over an alphabet.
func words(alphabet string, length int) []string {
	if length == 0 {
		return []string{""}
	}
	var out []string
	for _, w := range words(alphabet, length-1) {
		for _, letter := range alphabet {
			out = append(out, w+string(letter))
		}
	}
	return out
}

// tolerated returns how many more voters may fail.
func tolerated(seats []seat) int {
	return count(seats, func(s seat) bool { return s.voter && s.alive }) - count(seats, func(s seat) bool { return s.voter })/2 - 1
}

// changeVoters applies nextVoter to the end, and calls each after every step.
func changeVoters(t *testing.T, seats []seat, each func()) {
	for range 20 {
		switch promote, demote := nextVoter(seats, len(seats)); {
		case promote != nil:
			promote.voter = true
		case demote != nil:
			demote.voter = false
		default:
			return
		}
		each()
	}
	t.Fatalf("the changes do not end: %+v", seats)
}

func TestNoChangeOfVotersLowersTheFailuresTolerated(t *testing.T) {
	for members := 3; members <= 5; members++ {
		for _, others := range words("VvDdGg", members-1) {
			seats := seatsOf("L" + others)
			before := tolerated(seats)
			if before < 0 {
				continue
			}
			changeVoters(t, seats, func() {
				if tolerated(seats) < before {
					t.Fatalf("L%s: from %d to %d failures: %+v", others, before, tolerated(seats), seats)
				}
				before = tolerated(seats)
			})
		}
	}
}

func TestQuorumSurvivesAnyOfThreeMachines(t *testing.T) {
	layouts := []string{"aaaabbbbcccc"}
	for members := 3; members <= 6; members++ {
		layouts = append(layouts, words("abc", members)...)
	}
	for _, layout := range layouts {
		if !strings.Contains(layout, "a") || !strings.Contains(layout, "b") || !strings.Contains(layout, "c") {
			continue
		}
		for _, zones := range [][]string{{"", "", ""}, {"x", "x", "x"}, {"x", "x", "y"}} {
			voters := wantedVoters(len(layout))
			seats := seatsOf("L" + strings.Repeat("V", voters-1) + strings.Repeat("v", len(layout)-voters))
			for i := range seats {
				seats[i].machine, seats[i].zone = layout[i:i+1], zones[layout[i]-'a']
			}
			changeVoters(t, seats, func() {})
			for _, dead := range "abc" {
				for i := range seats {
					seats[i].alive = seats[i].machine != string(dead)
				}
				if tolerated(seats) < 0 {
					t.Fatalf("%s in the zones %q: machine %c holds the quorum: %+v", layout, zones, dead, seats)
				}
			}
		}
	}
}
