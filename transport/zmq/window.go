package zmq

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"
)

// A connection that is not read goes on using bandwidth until its TCP window closes. Linux grows windows and
// buffers to megabytes, which is minutes of a typical stream, and a window cannot be withdrawn once offered.
// A subscription therefore sizes its own window, by its rate and its distance.

const (
	// minWindow and maxWindow bound a subscription's bytes in flight.
	minWindow, maxWindow = 32 << 10, 1<<20 - 1
	// minBuffer holds a long prompt's batch while the loop sleeps.
	minBuffer = 192 << 10
	// packetOverhead bounds the kernel's memory for a received byte.
	packetOverhead = 3
)

// receiveWindow is the TCP window of a subscription. It must not make the kernel drop packets, because the
// publisher would then resume only after a long retransmission timeout.
type receiveWindow struct {
	size, buffer    int   // while it is open; 0 = the kernel sizes them
	least           int   // the smallest size for the path
	most            int   // the largest size for the node's memory
	swept, applied  int64 // the bytes received at the latest sweep, and when size was last applied
	closing, closed bool  // close has begun, and has fixed the buffer
	released        bool  // the kernel may grow the buffer
	// roundTrip is that of the path without a queue. A whole window has not arrived since marked.
	roundTrip time.Duration
	marked    int64
	markedAt  time.Time
	// The kernel's counters at the latest sweep while paused, and the sweeps in which it has refused data.
	segments uint32
	bytes    uint64
	refusals int
}

// newReceiveWindow must precede connect, which derives the window's granularity from maxWindow. A coarse window
// never closes for small messages.
func newReceiveWindow(fd int) receiveWindow {
	if unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, maxWindow) != nil { // a Unix socket
		return receiveWindow{}
	}
	return receiveWindow{size: minWindow, buffer: minBuffer, most: maxWindow}
}

// begin sizes the window of an established connection. A sender stalls unless several segments fit, and those of
// an engine on the node's own host have 64 KiB.
func (w *receiveWindow) begin(fd int) {
	if w.size == 0 {
		return
	}
	if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
		w.least, w.roundTrip = 4*int(info.Advmss), time.Duration(info.Min_rtt)*time.Microsecond
	}
	w.size, w.buffer = max(w.size, w.least), max(w.buffer, packetOverhead*w.least)
	w.open(fd)
}

// onInput doubles a window that arrives within about two round trips. Distance then limits the stream, and
// a queue does not, so this also holds during congestion.
func (w *receiveWindow) onInput(fd int, received int64, now time.Time) {
	if w.size == 0 || received-w.marked < int64(w.size) {
		return
	}
	fast := func() bool { return now.Sub(w.markedAt) < w.roundTrip*5/2 }
	if w.far() && w.size < w.most && !w.closing && !w.released && fast() {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			w.roundTrip = time.Duration(info.Min_rtt) * time.Microsecond // the handshake may have met a queue
		}
		if fast() {
			w.size = min(2*w.size, w.most)
			w.buffer = max(w.buffer, packetOverhead*w.size)
			w.open(fd)
		}
	}
	w.marked, w.markedAt = received, now
}

// far reports whether the smallest window limits the path to less than 32 MB a second.
func (w *receiveWindow) far() bool { return w.roundTrip > time.Millisecond }

// inFlight reports whether distance explains the bytes that preceded a PONG. One that waits behind a full socket
// buffer takes at least two round trips.
func (w *receiveWindow) inFlight(bytes int64, took time.Duration) bool {
	return w.far() && bytes < int64(w.size/2) && took < w.roundTrip*3/2
}

// sweep sets the window to a quarter of the input since the previous sweep. It repeats an unchanged size, because
// the kernel sometimes widens it. During congestion the input is a backlog, and no reason to grow.
func (w *receiveWindow) sweep(fd int, received int64, congested bool) {
	input := int(min(received-w.swept, 4*maxWindow))
	w.swept = received
	if w.size == 0 || w.closing || w.released || received-w.applied < int64(w.size) {
		return
	}
	if !congested {
		w.size = min(max(minWindow, w.least, input/4, w.size/2), w.most)
		w.buffer = max(w.buffer, packetOverhead*w.size)
	}
	w.applied = received
	w.open(fd)
}

// limit fits the window and the buffer to the node's memory. The buffer keeps space for what was offered before, so
// it may take several calls to shrink.
func (w *receiveWindow) limit(fd, largest int) {
	w.most = max(largest, w.least)
	if w.size == 0 || w.closing || w.released {
		return
	}
	buffer := min(max(w.buffer, minBuffer), packetOverhead*w.most)
	if buffer >= w.buffer*3/4 && buffer <= w.buffer { // the limit changes a little all the time
		return
	}
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return
	}
	offered := cmp.Or(int(info.Rcv_wnd), w.size) // see close
	w.size = min(w.size, w.most)
	w.buffer = max(buffer, min(w.buffer, bufferUsed(fd)+packetOverhead*offered))
	w.open(fd)
}

// lacksMemory reports whether the node cannot afford a buffer that the kernel sizes.
func (w *receiveWindow) lacksMemory() bool { return w.most < minBuffer }

// close must be repeated whenever input arrives. It narrows the window to two segments, and keeps space for what
// was offered before. Once that has arrived, it fixes the buffer at what it holds.
func (w *receiveWindow) close(fd int) {
	if w.size == 0 || w.closed {
		return
	}
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return
	}
	narrow, offered := 2*int(info.Advmss), int(info.Rcv_wnd)
	w.closing, w.closed = true, offered <= narrow
	if offered == 0 { // Linux before 6.2 does not report it
		offered = w.size
	}
	resize(fd, bufferUsed(fd)+packetOverhead*offered, narrow)
}

// release lets the kernel grow the buffer of a paused connection instead of dropping packets.
func (w *receiveWindow) release(fd int) {
	if w.size > 0 && !w.released {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, 0) // fails before Linux 5.14
		w.released = true
	}
}

// acceptRetransmissions makes space if the kernel has dropped packets all the same. That shows as data segments
// which add no bytes. One such sweep may be a needless retransmission.
func (w *receiveWindow) acceptRetransmissions(fd int) {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || w.size == 0 {
		return
	}
	switch {
	case info.Bytes_received != w.bytes:
		w.refusals = 0
	case info.Data_segs_in != w.segments && info.Rcv_wnd == 0:
		w.refusals++
	}
	w.bytes, w.segments = info.Bytes_received, info.Data_segs_in
	if w.refusals >= 2 {
		resize(fd, bufferUsed(fd)+packetOverhead*w.size, 2*int(info.Advmss))
		w.refusals, w.closing, w.closed, w.released = 0, true, true, false
	}
}

func bufferUsed(fd int) int {
	used, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MEMINFO) // its first field
	return used
}

// open applies the size, and undoes close.
func (w *receiveWindow) open(fd int) {
	if w.size > 0 {
		resize(fd, w.buffer, w.size)
		w.closing, w.closed, w.released = false, false, false
	}
}

func resize(fd, buffer, window int) {
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, buffer/2) // the kernel doubles it
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, window)
}
