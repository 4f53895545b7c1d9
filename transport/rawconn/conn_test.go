package rawconn

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

func pair(t *testing.T) (a, b *Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	open := func(c net.Conn, err error) *Conn {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		_ = c.SetDeadline(time.Now().Add(time.Minute))
		return Wrap(c).(*Conn)
	}
	return open(net.Dial("tcp", l.Addr().String())), open(l.Accept())
}

func TestPairsLargerThanTheSocketArriveInOrder(t *testing.T) {
	sent := make([]byte, 9<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	for _, head := range []int{0, 7, 1<<20 + 1, len(sent)} {
		a, b := pair(t)
		go func() {
			defer a.Close()
			if n, err := a.WritePair(sent[:head], sent[head:]); n != len(sent) || err != nil {
				t.Errorf("wrote %d bytes: %v", n, err)
			}
		}()
		if got, err := io.ReadAll(b); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("a head of %d bytes: read %d, %v", head, len(got), err)
		}
	}
}

func TestErrorsAreThoseOfPackageNet(t *testing.T) {
	for want, cause := range map[error]func(own, peer *Conn){
		os.ErrDeadlineExceeded: func(own, _ *Conn) { _ = own.SetReadDeadline(time.Now().Add(time.Millisecond)) },
		net.ErrClosed:          func(own, _ *Conn) { go own.Close() },
		syscall.ECONNRESET:     func(_, peer *Conn) { _ = peer.SetLinger(0); peer.Close() },
	} {
		own, peer := pair(t)
		cause(own, peer)
		n, err := own.Read(make([]byte, 1))
		if op, ok := err.(*net.OpError); n != 0 || !ok || op.Op != "read" || !errors.Is(err, want) {
			t.Errorf("got %d, %v; want %v", n, err, want)
		}
	}
}
