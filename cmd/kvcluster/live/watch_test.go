package live

import (
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// emulate returns what a terminal without automatic wrapping shows, if it was full of old text.
// There the cursor stays on the last column once that is written.
func emulate(output string, rows, columns int) string {
	screen := make([][]rune, rows)
	for i := range screen {
		screen[i] = []rune(strings.Repeat("#", columns))
	}
	blank := []rune(strings.Repeat(" ", columns))
	var row, column int
	for _, token := range regexp.MustCompile(`\x1b\[[?\d]*[A-Za-z]|(?s:.)`).FindAllString(output, -1) {
		switch {
		case token == "\n":
			row++
			column = 0
		case token == "\x1b[K":
			copy(screen[row][column:], blank)
		case token == "\x1b[J":
			copy(screen[row][column:], blank)
			screen = screen[:row+1]
		case token[0] != '\x1b':
			screen[row][column] = []rune(token)[0]
			column = min(column+1, columns-1)
		}
	}
	var lines []string
	for _, line := range screen {
		lines = append(lines, strings.TrimRight(string(line), " "))
	}
	return strings.Join(lines, "\n")
}

func TestRedrawKeepsTheLastColumn(t *testing.T) {
	const rows, columns = 24, 80
	word := strings.Repeat("x", columns-len(indent)) + "!" // wrapped, it fills a line
	now := &Snapshot{}
	now.Problems = []api.Problem{{Kind: "failed", Severity: api.Critical, Text: "a " + word}}
	var out strings.Builder
	if err := redraw(&out, "node", nil, now, rows, columns, nil); err != nil {
		t.Fatal(err)
	}
	if shown := emulate(out.String(), rows, columns); !strings.Contains(shown, word) || strings.Contains(shown, "#") {
		t.Errorf("the terminal shows:\n%s", shown)
	}
}
