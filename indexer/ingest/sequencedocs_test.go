package ingest

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// eventNames returns the names of the events, by number.
func eventNames(t *testing.T) []string {
	source, err := os.ReadFile("sequencephase.go")
	if err != nil {
		t.Fatal(err)
	}
	constants := regexp.MustCompile(`(?s)(\w+) StreamEvent = iota \+ 1(.*?)\)`).FindStringSubmatch(string(source))
	return append([]string{"", constants[1]}, strings.Fields(constants[2])...)
}

func TestDesignListsEveryTransition(t *testing.T) {
	page, err := os.ReadFile("DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := regexp.MustCompile("(?m)^\\| `\\w+` \\| [^|]+ \\| \\w+ \\|").FindAllString(string(page), -1)
	var implemented []string
	for i, name := range eventNames(t)[1:] {
		row := streamTransitions[i+1]
		from := strings.ReplaceAll(strings.Trim(fmt.Sprint(row.from), "[]"), " ", ", ")
		if from == "" {
			from = "any"
		}
		implemented = append(implemented, fmt.Sprintf("| `%s` | %s | %v |", strings.TrimPrefix(name, "Event"), from, row.to))
	}
	if diff := cmp.Diff(implemented, documented); diff != "" {
		t.Errorf("DESIGN.md differs from the code (-code +page):\n%s", diff)
	}
}
