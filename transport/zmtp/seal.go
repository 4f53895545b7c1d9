package zmtp

import (
	"net"
	"sync"
)

// maxKeptBuffer bounds the buffers that a sealer keeps between messages.
const maxKeptBuffer = 1 << 20

// sealer sits between a secured connection and its socket. After capture, it collects the
// ciphertext instead of writing it, so that send can encrypt without blocking.
type sealer struct {
	net.Conn          // the socket
	secured  net.Conn // the secured connection; set once by capture, before any call of seal
	// plain and sealed are reused buffers. peer.mu, which the caller of seal holds, guards them.
	plain, sealed []byte

	// mu guards the fields that it contains. The reading goroutine can write too, for example a TLS alert.
	mu struct {
		sync.Mutex
		capturing bool   // Write collects instead of writing to the socket
		pending   []byte // ciphertext collected since the last seal
	}
}

// capture starts collecting the ciphertext that secured writes.
func (s *sealer) capture(secured net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.secured, s.mu.capturing = secured, true
}

// Write implements net.Conn.
func (s *sealer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.capturing {
		return s.Conn.Write(b)
	}
	s.mu.pending = append(s.mu.pending, b...)
	return len(b), nil
}

// seal returns the ciphertext of a message, valid until the next call. The caller must send all
// of it or close the connection.
func (s *sealer) seal(head []byte, parts [][]byte) ([]byte, error) {
	plain := append(s.plain, head...)
	for _, b := range parts {
		plain = append(plain, b...)
	}
	_, err := s.secured.Write(plain)
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.mu.pending
	s.plain, s.sealed, s.mu.pending = reusable(plain), reusable(out), s.sealed
	return out, err
}

func reusable(b []byte) []byte {
	if cap(b) > maxKeptBuffer {
		return nil
	}
	return b[:0]
}
