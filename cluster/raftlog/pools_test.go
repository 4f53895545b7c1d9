package raftlog

import (
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// closeSpy is a transport.Security that reports when an outgoing connection is closed.
type closeSpy chan struct{}

func (s closeSpy) Server(c net.Conn) (net.Conn, error) { return c, nil }
func (s closeSpy) Client(c net.Conn) (net.Conn, error) { return spiedConn{c, s}, nil }

type spiedConn struct {
	net.Conn
	closed closeSpy
}

func (c spiedConn) Close() error {
	c.closed <- struct{}{}
	return c.Conn.Close()
}

// Raft does not tell its transport about a removed server. It only stops calling it.
func TestConnectionsEndWithTheirServer(t *testing.T) {
	peer, closed := newServer(t, "b", "c"), make(closeSpy, 1)
	w, err := NewWire(WireConfig{ServerID: "a", Bind: "127.0.0.1:0", Pool: 1, Timeout: 100 * time.Millisecond, Logger: slog.New(slog.DiscardHandler), Security: closed})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	w.SetCluster("c")
	for served, tries := 0, 0; served < 2; tries++ { // the second time, the server has returned
		if err := w.AppendEntries(peer.id, peer.LocalAddr(), &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{}); err != nil {
			if tries > 50 { // a busy machine can miss the short timeout
				t.Fatal(err)
			}
			select {
			case <-closed:
			default:
			}
			continue
		}
		served++
		select {
		case <-closed:
		case <-time.After(20 * time.Second):
			t.Fatal("the connection stays open")
		}
	}
}
