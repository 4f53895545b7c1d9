package zmtp

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

// maxPrealloc bounds the memory that is allocated for a message before its bytes arrive.
const maxPrealloc = 1 << 20

// readFrame returns the next frame. It fails if the body exceeds limit bytes. The body is valid until the
// next read from r.
func readFrame(r *bufio.Reader, limit int64) (flags byte, body []byte, err error) {
	if flags, err = r.ReadByte(); err != nil {
		return 0, nil, err
	}
	if flags&^(framing.Long|framing.Command) != 0 {
		return 0, nil, fmt.Errorf("%w: a frame with flags %#x; messages have one part", errProtocol, flags)
	}
	width := 1
	if flags&framing.Long != 0 {
		width = 8
	}
	digits, err := take(r, width)
	if err != nil {
		return 0, nil, err
	}
	size := uint64(0)
	for _, d := range digits {
		size = size<<8 | uint64(d)
	}
	if size > uint64(limit) {
		return 0, nil, fmt.Errorf("%w: a frame of %d bytes, at most %d", errProtocol, size, limit)
	}
	body, err = take(r, int(size))
	return flags, body, err
}

// frameBuffered reports whether readFrame would return without reading from the socket.
func frameBuffered(r *bufio.Reader) bool {
	b, _ := r.Peek(r.Buffered())
	if len(b) >= 2 && b[0]&framing.Long == 0 {
		return int(b[1]) <= len(b)-2
	}
	return len(b) >= 9 && binary.BigEndian.Uint64(b[1:]) <= uint64(len(b)-9)
}

// take reads n bytes. If they fit into r's buffer, the result aliases that buffer.
func take(r *bufio.Reader, n int) ([]byte, error) {
	if n > r.Size() {
		return readLong(r, n)
	}
	b, err := r.Peek(n)
	_, _ = r.Discard(len(b)) // cannot fail: Peek has buffered them
	return b, err
}

// readLong reads a message of a known size. It grows the buffer as bytes arrive, because any client that
// reaches the port can announce any number of long messages without sending them.
func readLong(r io.Reader, size int) ([]byte, error) {
	b := make([]byte, min(size, maxPrealloc))
	for n := 0; ; {
		if _, err := io.ReadFull(r, b[n:]); err != nil {
			return nil, err
		}
		if n = len(b); n == size {
			return b, nil
		}
		next := make([]byte, min(size, 4*n))
		copy(next, b)
		b = next
	}
}

// ZeroMQ socket types. The dialing side sends as a DEALER, and the listening side receives as a ROUTER.
const (
	dealer = "DEALER"
	router = "ROUTER"
)

// maxReady bounds the READY command. Ours has less than 256 bytes.
const maxReady = 1 << 10

// readHandshake reads the peer's greeting and READY command and returns its name. The peer must be a socketType.
func readHandshake(r *bufio.Reader, socketType string) (name string, err error) {
	if err := readGreeting(r); err != nil {
		return "", err
	}
	flags, body, err := readFrame(r, maxReady)
	if err != nil {
		return "", err
	}
	properties, err := framing.ParseReady(body)
	if flags&framing.Command == 0 {
		err = framing.ErrNotReady
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errProtocol, err)
	}
	if got := properties["socket-type"]; got != socketType {
		return "", fmt.Errorf("%w: a ZeroMQ socket of type %q, want %s (engines do not belong at this port)", errProtocol, got, socketType)
	}
	if err := transport.CheckNodeName(properties["identity"]); err != nil {
		return "", fmt.Errorf("%w: %w", errProtocol, err)
	}
	return properties["identity"], nil
}

func readGreeting(r io.Reader) error {
	// Check the signature first: a client of another protocol may never send a whole greeting.
	var g [framing.GreetingSize]byte
	read := 0
	for _, end := range []int{framing.SignatureSize, len(g)} {
		if _, err := io.ReadFull(r, g[read:end]); err != nil {
			return err
		}
		if err := framing.CheckGreeting(g[:end]); err != nil {
			return fmt.Errorf("%w: %w", errProtocol, err)
		}
		read = end
	}
	return nil
}
