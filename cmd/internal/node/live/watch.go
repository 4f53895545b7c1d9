package live

import (
	"context"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/kvcluster/kvcluster/router/client"
)

// patience is how long a cluster may go without an answer while it is watched.
const patience = 15 * time.Second

// apart is how far apart two looks are that make the first rates.
const apart = 500 * time.Millisecond

// Look returns two snapshots of a node, since rates need two.
func Look(ctx context.Context, c *client.Client) (before, now *Snapshot, err error) {
	if before, err = Take(ctx, c); err != nil {
		return nil, nil, err
	}
	select {
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	case <-time.After(apart):
	}
	now, err = Take(ctx, c)
	return before, now, err
}

// Draw shows a snapshot; prev is an earlier one.
type Draw func(prev, now *Snapshot) error

// Watch draws every period until ctx is done or count snapshots have been drawn (0 =
// no limit).
func Watch(ctx context.Context, c *client.Client, period time.Duration, count int, draw Draw) error {
	prev, now, err := Look(ctx, c)
	for n := 1; ; n++ {
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if err := draw(prev, now); err != nil || n == count {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(period):
		}
		prev = now
		now, err = Take(ctx, c)
		for err != nil && ctx.Err() == nil && time.Since(prev.At) < patience {
			select { // a node that ends is replaced by another
			case <-ctx.Done():
			case <-time.After(min(period, time.Second)):
				now, err = Take(ctx, c)
			}
		}
	}
}

// Footer returns what to draw below the table, in at most so many lines.
type Footer func(lines int) string

// Screen draws on out: on a terminal a table in place, elsewhere a line. footer may be nil.
func Screen(out io.Writer, c *client.Client, footer Footer) Draw {
	return func(prev, now *Snapshot) error {
		screen, rows := terminal(out) // the window may have been resized
		if !screen {
			return Line(out, prev, now)
		}
		return redraw(out, c.Base(), prev, now, rows, footer)
	}
}

// redraw writes a whole screen at once: home, every line cleared to its end, the rest
// cleared. So nothing flickers. Lines are not wrapped and never more than the screen has,
// since the first ones, which say what is wrong, would scroll away.
func redraw(out io.Writer, title string, prev, now *Snapshot, rows int, footer Footer) error {
	text, err := page(title, prev, now, rows-1, footer)
	if err != nil {
		return err
	}
	text = strings.ReplaceAll(text, "\n", "\x1b[K\n")
	_, err = io.WriteString(out, "\x1b[?7l\x1b[H"+text+"\x1b[J\x1b[?7h")
	return err
}

// fewLines is what a footer gets of a small screen before workers are shown.
const fewLines = 12

// page returns at most so many lines: the state of the cluster, and below it workers and
// footer, as much of them as there is room for.
func page(title string, prev, now *Snapshot, lines int, footer Footer) (string, error) {
	var b strings.Builder
	if err := Table(&b, title, prev, now, 0); err != nil {
		return "", err
	}
	left, foot := lines-strings.Count(b.String(), "\n"), ""
	if footer != nil {
		foot = "\n" + footer(max(left*2/3, min(left, fewLines))-1)
		left -= strings.Count(foot, "\n")
	}
	if top := left - 3; top > 0 { // a blank line, the header, and how many more there are
		b.Reset()
		if err := Table(&b, title, prev, now, top); err != nil {
			return "", err
		}
	}
	all := strings.SplitAfter(b.String()+foot, "\n")
	return strings.Join(all[:min(len(all), lines)], ""), nil
}

// terminal reports whether out is a terminal that can be redrawn, and its rows.
func terminal(out io.Writer) (bool, int) {
	f, ok := out.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) || os.Getenv("TERM") == "dumb" {
		return false, 0
	}
	_, rows, err := term.GetSize(int(f.Fd()))
	if err != nil || rows <= 0 {
		rows = 24
	}
	return true, rows
}
