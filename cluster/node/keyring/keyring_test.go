package keyring

import (
	"bytes"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"
)

var quiet = slog.New(slog.DiscardHandler)

// keys returns one key for each letter.
func keys(letters string) (out [][]byte) {
	for _, letter := range []byte(letters) {
		out = append(out, bytes.Repeat([]byte{letter}, 32))
	}
	return out
}

func ring(t testing.TB, letters string) *Keyring {
	k, err := New(keys(letters), quiet)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// tap records what is written to a connection.
type tap struct {
	net.Conn
	written bytes.Buffer
}

func (c *tap) Write(b []byte) (int, error) {
	c.written.Write(b)
	return c.Conn.Write(b)
}

const message = "a message between nodes"

// exchange sends one message over loopback, and returns the server's end if it arrived.
func exchange(t *testing.T, dial func(net.Conn) (net.Conn, error), server *Keyring) (net.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	out, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { out.Close() })
	in, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_ = in.SetDeadline(time.Now().Add(time.Minute))
	wire, sent := &tap{Conn: out}, make(chan error)
	go func() {
		c, err := dial(wire)
		if err == nil {
			_, err = c.Write([]byte(message))
		}
		sent <- err
	}()
	got := make([]byte, len(message))
	if in, err = server.Server(in); err == nil {
		t.Cleanup(func() { in.Close() })
		_, err = io.ReadFull(in, got)
	}
	if err = errors.Join(err, <-sent); err == nil && (string(got) != message || strings.Contains(wire.written.String(), message)) {
		t.Errorf("received %q, sent %q", got, &wire.written)
	}
	return in, err
}

func TestBothSidesNeedThePeersFirstKey(t *testing.T) {
	files := []string{"a", "ab", "ba", "b"}
	for _, client := range files {
		for _, server := range files {
			want := strings.Contains(server, client[:1]) && strings.Contains(client, server[:1])
			if _, err := exchange(t, ring(t, client).Client, ring(t, server)); (err == nil) != want {
				t.Errorf("client %s, server %s: %v", client, server, err)
			}
		}
	}
}

func TestClientsThatSkipTheirOwnChecksAreRefused(t *testing.T) {
	right, wrong := ring(t, "a").mu.identities[0].cert, ring(t, "b").mu.identities[0].cert
	for name, cfg := range map[string]*tls.Config{
		"no certificate":     {},
		"another key":        {Certificates: []tls.Certificate{wrong}},
		"copied certificate": {Certificates: []tls.Certificate{{Certificate: right.Certificate, PrivateKey: wrong.PrivateKey}}},
		"appended to chain":  {Certificates: []tls.Certificate{{Certificate: [][]byte{wrong.Certificate[0], right.Certificate[0]}, PrivateKey: wrong.PrivateKey}}},
		"TLS 1.2":            {Certificates: []tls.Certificate{right}, MaxVersion: tls.VersionTLS12},
	} {
		cfg.InsecureSkipVerify = true
		server := ring(t, "a")
		_, err := exchange(t, func(c net.Conn) (net.Conn, error) { return tls.Client(c, cfg), nil }, server)
		if err == nil || server.mu.failures != 1 || len(server.mu.open) != 0 {
			t.Errorf("%s: error %v, %d failures, %d open connections", name, err, server.mu.failures, len(server.mu.open))
		}
	}
}

func TestRemovingAKeyClosesItsConnections(t *testing.T) {
	server := ring(t, "ab")
	old, errOld := exchange(t, ring(t, "ab").Client, server)
	current, errCurrent := exchange(t, ring(t, "ba").Client, server)
	if err := errors.Join(errOld, errCurrent, server.Replace(keys("b"))); err != nil {
		t.Fatal(err)
	}
	if _, err := old.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("connection of the removed key: %v", err)
	}
	if _, err := current.Write([]byte(message)); err != nil {
		t.Errorf("connection of the remaining key: %v", err)
	}
}

// Nodes of different releases must derive the same identity. OpenSSL computed this value.
func TestIdentityIsStable(t *testing.T) {
	if got := hex.EncodeToString(ring(t, "a").mu.identities[0].public); got != "3a809a1e40176c43641656929e4552fe9e3c9ffbaedd9deb18d106361a909658" {
		t.Errorf("public key %s", got)
	}
}
