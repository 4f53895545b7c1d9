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
func tolerated(servers []server) int {
	return count(servers, func(s server) bool { return s.voter && s.alive() }) - count(servers, func(s server) bool { return s.voter })/2 - 1
}

// changeVoters applies nextVoter to the end, and calls each after every step.
func changeVoters(t *testing.T, servers []server, each func()) {
	for range 20 {
		switch promote, demote := nextVoter(servers, len(servers)); {
		case promote != nil:
			promote.voter = true
		case demote != nil:
			demote.voter = false
		default:
			return
		}
		each()
	}
	t.Fatalf("the changes do not end: %+v", servers)
}

func TestNoChangeOfVotersLowersTheFailuresTolerated(t *testing.T) {
	for members := 3; members <= 5; members++ {
		for _, others := range words("VvDdGg", members-1) {
			servers := seatsOf("L" + others)
			before := tolerated(servers)
			if before < 0 {
				continue
			}
			changeVoters(t, servers, func() {
				if tolerated(servers) < before {
					t.Fatalf("L%s: from %d to %d failures: %+v", others, before, tolerated(servers), servers)
				}
				before = tolerated(servers)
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
			servers := seatsOf("L" + strings.Repeat("V", voters-1) + strings.Repeat("v", len(layout)-voters))
			for i := range servers {
				servers[i].machine = layout[i : i+1]
				servers[i].zone = zones[layout[i]-'a']
			}
			changeVoters(t, servers, func() {})
			for _, dead := range "abc" {
				for i := range servers {
					servers[i].heard = servers[i].machine != string(dead)
				}
				if tolerated(servers) < 0 {
					t.Fatalf("%s in the zones %q: machine %c holds the quorum: %+v", layout, zones, dead, servers)
				}
			}
		}
	}
}
