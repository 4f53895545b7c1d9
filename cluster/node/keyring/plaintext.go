package keyring

import (
	"bytes"
	"io"
	"net"
)

// tlsHandshake is the first byte of a TLS connection. Raft's greeting and ZMTP's begin with others.
const tlsHandshake = 0x16

// AcceptPlaintext lets nodes without the key connect, and be connected to, while a running cluster gets its key.
// Turning it off closes the connections that they have opened.
func (k *Keyring) AcceptPlaintext(accept bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.acceptsPlaintext = accept
	if !accept {
		for c := range k.mu.plaintext {
			_ = c.Conn.Close() // its owner sees the error
		}
	}
}

func (k *Keyring) acceptsPlaintext() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.acceptsPlaintext
}

// peekedConn is an accepted connection with its first byte put back. AcceptPlaintext can revoke it.
type peekedConn struct {
	net.Conn
	ring  *Keyring
	whole io.Reader
}

// peek reads the first byte of an accepted connection, and reports whether the peer is admitted without TLS.
// It closes raw on failure.
func (k *Keyring) peek(raw net.Conn) (c *peekedConn, plaintext bool, err error) {
	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); err != nil {
		_ = raw.Close()
		return nil, false, err
	}
	c = &peekedConn{Conn: raw, ring: k, whole: io.MultiReader(bytes.NewReader(first), raw)}
	k.mu.Lock()
	defer k.mu.Unlock()
	plaintext = k.mu.acceptsPlaintext && first[0] != tlsHandshake
	if plaintext {
		k.mu.plaintext[c] = struct{}{}
	}
	return c, plaintext, nil
}

// Read implements net.Conn.
func (c *peekedConn) Read(b []byte) (int, error) { return c.whole.Read(b) }

// Close implements net.Conn.
func (c *peekedConn) Close() error {
	c.ring.mu.Lock()
	delete(c.ring.mu.plaintext, c)
	c.ring.mu.Unlock()
	return c.Conn.Close()
}
