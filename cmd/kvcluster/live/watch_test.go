package live

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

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

func TestQuitKeyNeedsNoEnter(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	defer keyboard.Close()
	check(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN)
	check(err)
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	defer tty.Close()

	quit := make(chan struct{})
	restore := readKeys(tty, func() { close(quit) })
	_, err = keyboard.WriteString("xq")
	check(err)
	select {
	case <-quit:
	case <-time.After(time.Minute):
		t.Error("q was ignored")
	}
	restore()
	after, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS)
	check(err)
	if after.Lflag&unix.ECHO == 0 || after.Lflag&unix.ICANON == 0 {
		t.Error("the terminal was not restored")
	}
}
