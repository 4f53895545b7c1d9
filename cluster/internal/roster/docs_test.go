package roster

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func names(s States) string {
	if s == anyState {
		return "any"
	}
	var out []string
	for i, name := range strings.Fields("normal reduced returning sidelined quarantined unreported backlogged slow held draining leaving stuck dead gone") {
		if s.Any(1 << i) {
			out = append(out, name)
		}
	}
	return strings.Join(out, ", ")
}

func TestDocsHaveBothTables(t *testing.T) {
	page, err := os.ReadFile("DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	claims := map[Claim]string{Loses: "loses", LosesLast: "loses last", Keeps: "keeps", Gets: "gets"}
	word := map[bool]string{true: "yes", false: "no"}
	effects := map[effect]string{
		markStuck: "stuck", clearStuck: "not stuck", toTop: "normal", toTopAndExempt: "normal", toBottom: "quarantined",
		toReplicasOnly: "sidelined", rungDown: "one rung down", rungUp: "one rung up",
	}
	var implemented, documented []string
	for _, r := range rightsTable {
		implemented = append(implemented, fmt.Sprintf("| **%s** | %s | %s | %s | %s | %s | %s |",
			names(r.state), claims[r.streams], claims[r.replicas], word[r.vote], word[r.lead], word[r.awaited], word[r.delays]))
	}
	for _, r := range rules {
		implemented = append(implemented, fmt.Sprintf("| **%s** | %s | %s |", r.name, names(r.from), effects[r.effect]))
	}
	for _, row := range regexp.MustCompile(`(?m)^(\| \*\*.*\|)[^|\n]+\|$`).FindAllStringSubmatch(string(page), -1) {
		documented = append(documented, row[1]) // without the last column
	}
	if diff := cmp.Diff(implemented, documented); diff != "" {
		t.Errorf("DESIGN.md differs from the code (-code +page):\n%s", diff)
	}
}
