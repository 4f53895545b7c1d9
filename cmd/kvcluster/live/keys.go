package live

import (
	"bufio"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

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
