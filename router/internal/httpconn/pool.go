package httpconn

import (
	"io"
	"slices"
	"sync"
	"time"
)

// Pool holds the idle connections to any number of addresses. It is safe for concurrent use.
type Pool[C io.Closer] struct {
	PerAddress int           // the most connections
	Timeout    time.Duration // after which a connection is not used again; it is closed within twice that time

	mu       sync.Mutex
	conns    map[string][]entry[C] // the most recently used last
	expiring bool                  // a timer will call expire
}

type entry[C any] struct {
	conn  C
	since time.Time
}

// Take removes the most recently used connection to an address.
func (p *Pool[C]) Take(address string) (conn C, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := p.conns[address]
	last := len(list) - 1
	if last < 0 || time.Since(list[last].since) >= p.Timeout {
		return conn, false
	}
	conn = list[last].conn
	p.conns[address] = slices.Delete(list, last, last+1)
	return conn, true
}

// CloseIfBroken closes all connections to an address if the most recently used one is broken, and reports whether it was.
func (p *Pool[C]) CloseIfBroken(address string, broken func(C) bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := p.conns[address]
	if len(list) == 0 || !broken(list[len(list)-1].conn) {
		return false
	}
	for _, e := range list {
		e.conn.Close()
	}
	delete(p.conns, address)
	return true
}

// Put adds a connection.
func (p *Pool[C]) Put(address string, conn C) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		p.conns = map[string][]entry[C]{}
	}
	list := append(p.conns[address], entry[C]{conn, time.Now()})
	if len(list) > p.PerAddress {
		list[0].conn.Close()
		list = slices.Delete(list, 0, 1)
	}
	p.conns[address] = list
	if !p.expiring {
		p.expiring = true
		time.AfterFunc(p.Timeout, p.expire)
	}
}

// expire closes old connections, even if their address is never used again.
func (p *Pool[C]) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeLocked(p.Timeout)
	p.expiring = len(p.conns) > 0
	if p.expiring {
		time.AfterFunc(p.Timeout, p.expire)
	}
}

// Close closes all connections. The pool remains usable.
func (p *Pool[C]) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeLocked(0)
}

func (p *Pool[C]) closeLocked(age time.Duration) {
	for address, list := range p.conns {
		old := 0
		for ; old < len(list) && time.Since(list[old].since) >= age; old++ {
			list[old].conn.Close()
		}
		p.conns[address] = slices.Delete(list, 0, old)
		if old == len(list) {
			delete(p.conns, address)
		}
	}
}
