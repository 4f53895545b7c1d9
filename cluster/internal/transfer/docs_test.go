package transfer

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestDocsListEveryTransition(t *testing.T) {
	page, err := os.ReadFile("DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := regexp.MustCompile("(?m)^\\| `\\w+` \\| [^|]+ \\| \\w+ \\|").FindAllString(string(page), -1)
	implemented := append(tableRows(t, "slot.go", "SlotEvent", slotTransitions[:]), tableRows(t, "source.go", "SourceEvent", sourceTransitions[:])...)
	if diff := cmp.Diff(implemented, documented); diff != "" {
		t.Errorf("DESIGN.md differs from the code (-code +page):\n%s", diff)
	}
}

// tableRows returns the first three columns of a transition table.
func tableRows[Phase comparable](t *testing.T, file, eventType string, table []transition[Phase]) (rows []string) {
	source, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, decl := range source.Decls {
		constants, ok := decl.(*ast.GenDecl)
		if !ok || constants.Tok != token.CONST || fmt.Sprint(constants.Specs[0].(*ast.ValueSpec).Type) != eventType {
			continue
		}
		for event, spec := range constants.Specs {
			from := strings.ReplaceAll(strings.Trim(fmt.Sprint(table[event].from), "[]"), " ", ", ")
			if from == "" {
				from = "any"
			}
			rows = append(rows, fmt.Sprintf("| `%s` | %s | %v |", spec.(*ast.ValueSpec).Names[0], from, table[event].to))
		}
	}
	return rows
}
