package keyring

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/kvcluster/kvcluster/transport"
)

func TestPlaintextEndsWithItsStage(t *testing.T) {
	ring, err := New([][]byte{make([]byte, 32)}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	const greeting = "KVRAFT and more"
	accept := func() (net.Conn, error) {
		peer, own := net.Pipe()
		t.Cleanup(func() { peer.Close() })
		go func() { _, _ = io.WriteString(peer, greeting) }()
		go func() { _, _ = io.Copy(io.Discard, peer) }()
		return ring.Server(own)
	}
	dialKeyless := func() error {
		peer, own := net.Pipe()
		peer.Close()
		_, err := ring.Client(own)
		return err
	}

	ring.AcceptPlaintext(true)
	c, err := accept()
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(greeting))
	if _, err := io.ReadFull(c, got); string(got) != greeting {
		t.Errorf("read %q, %v", got, err)
	}
	if err := dialKeyless(); !errors.Is(err, transport.ErrTryPlaintext) {
		t.Errorf("dialing a node without the key: %v", err)
	}

	ring.AcceptPlaintext(false)
	if _, err := c.Read(got); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("an earlier connection: %v", err)
	}
	if _, err := accept(); err == nil {
		t.Error("a new connection is accepted")
	}
	if err := dialKeyless(); err == nil || errors.Is(err, transport.ErrTryPlaintext) {
		t.Errorf("dialing a node without the key: %v", err)
	}
}
