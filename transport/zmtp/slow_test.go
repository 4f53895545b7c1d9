package zmtp

import (
	"encoding/binary"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// TestSlowReceiver runs many senders against a slightly slower receiver. Every message that arrives must be
// intact and arrive only once.
func TestSlowReceiver(t *testing.T) {
	const size = 8000
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(16)) // lets the kernel preempt threads at any point
	var wrong, twice atomic.Int64
	seen := map[uint64]bool{}
	b, err := Network{}.NewMesh(transport.MeshConfig{Name: "b", Bind: "tcp://127.0.0.1:*", Handler: func(_ string, m []byte) {
		if len(m) != size || binary.LittleEndian.Uint64(m[8:]) != ^binary.LittleEndian.Uint64(m) {
			wrong.Add(1)
			return
		}
		id := binary.LittleEndian.Uint64(m)
		if seen[id] {
			twice.Add(1)
		}
		seen[id] = true
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	a, err := Network{}.NewMesh(transport.MeshConfig{Name: "a", QueueBytes: 1, Bind: "tcp://127.0.0.1:*", Handler: func(string, []byte) {}})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	a.SetPeer("b", b.Endpoint())
	for !a.Send("b", make([]byte, 0)) {
		time.Sleep(time.Millisecond)
	}
	conn := func() any { p := (*a.(*mesh).peers.Load())["b"]; p.mu.Lock(); defer p.mu.Unlock(); return p.mu.conn }
	first := conn()
	first.(*net.TCPConn).SetWriteBuffer(4096)
	var n atomic.Uint64
	var wg sync.WaitGroup
	end := time.Now().Add(3 * time.Second)
	for range 64 {
		wg.Go(func() {
			m := make([]byte, size)
			for time.Now().Before(end) {
				id := n.Add(1)
				binary.LittleEndian.PutUint64(m, id)
				binary.LittleEndian.PutUint64(m[8:], ^id)
				if !a.Send("b", m) {
					time.Sleep(50 * time.Microsecond)
				}
			}
		})
	}
	wg.Wait()
	time.Sleep(200 * time.Millisecond)
	if wrong.Load() > 1 || twice.Load() > 0 || conn() != first {
		t.Errorf("%d damaged, %d twice, same connection %v", wrong.Load()-1, twice.Load(), conn() == first)
	}
}
