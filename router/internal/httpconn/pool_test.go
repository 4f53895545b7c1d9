package httpconn

import (
	"testing"
	"testing/synctest"
	"time"
)

type conn chan struct{}

func (c conn) Close() error { close(c); return nil }

func (c conn) closed() bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestIdleConnectionsCloseWithoutAFurtherUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := Pool[conn]{PerAddress: 2, Timeout: time.Minute}
		conns := []conn{make(conn), make(conn)}
		for _, c := range conns {
			p.Put("a", c)
			time.Sleep(p.Timeout * 2 / 3)
		}
		if !conns[0].closed() || conns[1].closed() {
			t.Errorf("closed: the old connection %t, the recent one %t", conns[0].closed(), conns[1].closed())
		}
		time.Sleep(p.Timeout / 2)
		if _, ok := p.Take("a"); ok {
			t.Error("an expired connection is used")
		}
		if time.Sleep(p.Timeout / 2); !conns[1].closed() {
			t.Error("the second connection stays open")
		}
	})
}

func TestEachAddressKeepsItsLatestConnections(t *testing.T) {
	p := Pool[conn]{PerAddress: 2, Timeout: time.Hour}
	conns := []conn{make(conn), make(conn), make(conn), make(conn)}
	for i, address := range []string{"a", "a", "a", "b"} {
		p.Put(address, conns[i])
	}
	if c, _ := p.Take("a"); c != conns[2] || !conns[0].closed() || conns[1].closed() {
		t.Error("the oldest connection was not the one to close, or the latest not the one to use")
	}
	if p.Close(); !conns[1].closed() || conns[2].closed() || !conns[3].closed() {
		t.Error("Close did not close exactly the idle connections")
	}
}
