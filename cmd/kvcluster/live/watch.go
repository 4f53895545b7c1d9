package live

import (
	"bufio"
	"context"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/kvcluster/kvcluster/router/client"
)

// retryTimeout is how long Watch retries after its latest successful snapshot.
const retryTimeout = 15 * time.Second

// firstRateInterval is the time between the two snapshots that give the first rates.
const firstRateInterval = 500 * time.Millisecond

// Look returns two snapshots of a node, since rates need two.
func Look(ctx context.Context, c *client.Client) (before, now *Snapshot, err error) {
	if before, err = Take(ctx, c); err != nil {
		return nil, nil, err
	}
	select {
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	case <-time.After(firstRateInterval):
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
		for err != nil && ctx.Err() == nil && time.Since(prev.At) < retryTimeout {
			select { // the client fails over to another node if this one has stopped
			case <-ctx.Done():
			case <-time.After(min(period, time.Second)):
				now, err = Take(ctx, c)
			}
		}
	}
}

// Footer returns the text below the table, in at most the given number of lines.
type Footer func(lines int) string

// Screen draws on out: on a terminal a table in place, elsewhere a line. footer may be nil.
func Screen(out io.Writer, c *client.Client, footer Footer) Draw {
	return func(prev, now *Snapshot) error {
		screen, rows, columns := terminal(out) // the window may have been resized
		if !screen {
			return Line(out, prev, now)
		}
		return redraw(out, c.Base(), prev, now, rows, columns, footer)
	}
}

// redraw writes a whole screen in one write, to avoid flicker: it moves the cursor home, clears each line before
// writing it, and clears the rest. Only the problems are wrapped. Lines never exceed the screen's rows, because the first
// ones, which show the problems, would scroll away.
func redraw(out io.Writer, title string, prev, now *Snapshot, rows, columns int, footer Footer) error {
	text, err := page(title, prev, now, rows-1, columns, footer)
	if err != nil {
		return err
	}
	// After a full line the cursor stays on its last column, so clearing then would erase that.
	text = strings.ReplaceAll(text, "\n", "\n\x1b[K")
	_, err = io.WriteString(out, "\x1b[?7l\x1b[H\x1b[K"+text+"\x1b[J\x1b[?7h")
	return err
}

// smallScreenFooterLines is the number of lines offered to the footer before any worker is shown.
const smallScreenFooterLines = 12

// fewestRows is the number of rows of a table on a small screen.
const fewestRows = 3

// page returns at most the given number of lines: the verdict and the totals, and then as much of the footer, the
// workers, the nodes and the routers as fits, in that order of priority.
func page(title string, prev, now *Snapshot, lines, columns int, footer Footer) (string, error) {
	needed := tableFrame + fewestRows
	if footer != nil {
		needed = smallScreenFooterLines
	}
	withoutRouting := *now
	withoutRouting.Routing = nil
	withoutRouting.Matches = nil
	choices := []struct {
		layout
		snapshot *Snapshot
	}{
		{layout{columns: columns, nodes: maxNodes, routers: maxRouters, deployments: maxDeployments, queues: maxQueues}, now},
		{layout{columns: columns, nodes: maxNodes, deployments: maxDeployments, queues: maxQueues}, now},
		{layout{columns: columns, nodes: fewestRows}, now},
		{layout{columns: columns, nodes: fewestRows}, &withoutRouting},
		{layout{columns: columns}, &withoutRouting},
	}
	var b strings.Builder
	var left int
	chosen := choices[0]
	for _, chosen = range choices {
		b.Reset()
		if err := chosen.draw(&b, title, prev, chosen.snapshot); err != nil {
			return "", err
		}
		left = lines - strings.Count(b.String(), "\n")
		if left >= needed {
			break
		}
	}
	foot := ""
	if footer != nil {
		foot = "\n" + footer(max(left*2/3, min(left, smallScreenFooterLines))-1)
		left -= strings.Count(foot, "\n")
	}
	chosen.workers = left - tableFrame
	b.Reset()
	if err := chosen.draw(&b, title, prev, chosen.snapshot); err != nil {
		return "", err
	}
	all := strings.SplitAfter(b.String()+foot, "\n")
	return strings.Join(all[:min(len(all), lines)], ""), nil
}

// terminal reports whether out is a terminal that can be redrawn, and its size.
func terminal(out io.Writer) (screen bool, rows, columns int) {
	f, ok := out.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) || os.Getenv("TERM") == "dumb" {
		return false, 0, 0
	}
	columns, rows, err := term.GetSize(int(f.Fd()))
	if err != nil || rows <= 0 {
		return true, 24, 80
	}
	return true, rows, columns
}

// OnQuitKey calls quit when the user presses q. It does nothing unless out is a screen and this process is in the
// foreground of the terminal in, because a background process that reads its terminal is stopped.
// The caller must call restore before it exits.
func OnQuitKey(in *os.File, out io.Writer, quit func()) (restore func()) {
	screen, _, _ := terminal(out)
	foreground, err := unix.IoctlGetInt(int(in.Fd()), unix.TIOCGPGRP)
	if !screen || err != nil || foreground != unix.Getpgrp() {
		return func() {}
	}
	return readKeys(in, quit)
}

func readKeys(in *os.File, quit func()) (restore func()) {
	fd := int(in.Fd())
	saved, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return func() {}
	}
	// Unlike raw mode, this keeps Ctrl-C and the translation of line ends.
	unbuffered := *saved
	unbuffered.Lflag &^= unix.ICANON | unix.ECHO
	unbuffered.Cc[unix.VMIN] = 1
	_ = unix.IoctlSetTermios(fd, unix.TCSETS, &unbuffered) // after a failure, q needs Enter
	go func() {
		if _, err := bufio.NewReader(in).ReadString('q'); err == nil {
			quit()
		}
	}()
	return func() { _ = unix.IoctlSetTermios(fd, unix.TCSETS, saved) } // fails only if the terminal is gone
}
