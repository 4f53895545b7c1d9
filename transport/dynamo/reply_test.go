package dynamo

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"
)

func TestResponseIsDeliveredAndItsCallerClosesFirst(t *testing.T) {
	for name, c := range map[string]struct {
		bytes          int
		refused, taken bool
	}{"small": {bytes: 100}, "larger than the socket": {bytes: 16 << 20}, "refused at first": {bytes: 100, refused: true}, "too many linger": {bytes: 100, taken: true}} {
		t.Run(name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			defer l.Close()
			s, to := &Server{sent: new(lingering)}, netip.MustParseAddrPort(l.Addr().String())
			first := to
			if c.refused {
				closed, err := net.Listen("tcp", "127.0.0.1:0")
				must(t, err)
				first = netip.MustParseAddrPort(closed.Addr().String())
				closed.Close()
			}
			if c.taken {
				s.sent.count = maxLingering
			}
			wire, ended := bytes.Repeat([]byte("abcde"), c.bytes/5), make(chan error, 1)
			go func() {
				err := s.deliver(beginConnect(first), to, wire)
				s.sent.open.Wait()
				ended <- err
			}()
			conn, err := l.Accept()
			must(t, err)
			defer conn.Close()
			got := make([]byte, len(wire))
			if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, wire) {
				t.Fatalf("the response differs: %v", err)
			}
			must(t, conn.SetDeadline(time.Now().Add(2*closeEvery)))
			if _, err := conn.Read(got); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("before the caller closes: %v", err)
			}
			must(t, errors.Join(conn.SetDeadline(time.Now().Add(time.Minute)), conn.(*net.TCPConn).CloseWrite(), <-ended))
			if _, err := conn.Read(got); err != io.EOF {
				t.Errorf("afterwards: %v", err)
			}
		})
	}
}
