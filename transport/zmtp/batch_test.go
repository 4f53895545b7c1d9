package zmtp

import (
	"bufio"
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

// connect registers to as a peer of from, and returns once from has sent it the message "hello".
func connect(t *testing.T, from, to transport.Mesh, name string) {
	if err := from.SetPeer(name, to.Endpoint()); err != nil {
		t.Fatal(err)
	}
	for start := time.Now(); !from.Send(name, []byte("hello")); time.Sleep(time.Millisecond) {
		if time.Since(start) > 30*time.Second {
			t.Fatalf("no connection to %s", name)
		}
	}
}

func TestQueuedMessagesKeepTheirOrder(t *testing.T) {
	a, _ := listen(t, "a")
	b, got := listen(t, "b")
	connect(t, a, b, "b")
	expect(t, got, "a:hello")
	m := a.(*mesh)
	for name, write := range map[string]func() []string{
		"flush":      func() []string { m.Flush(); return nil },
		"send":       func() []string { m.Send("b", []byte("now")); return []string{"now"} },
		"full batch": func() []string { m.Queue("b", make([]byte, maxBatch)); return []string{string(make([]byte, maxBatch))} },
	} {
		want := []string{"one", strings.Repeat("long", 100)}
		for _, message := range want {
			if !m.Queue("b", []byte(message[:2]), []byte(message[2:])) || !(*m.peers.Load())["b"].batched.Load() {
				t.Fatalf("%s: %.10q was not queued", name, message)
			}
		}
		for _, message := range append(want, write()...) {
			expect(t, got, "a:"+message)
		}
	}
}

func TestQueuedRepliesNeedNoFlush(t *testing.T) {
	a, got := listen(t, "a")
	var echo atomic.Pointer[mesh]
	b, err := Network{}.NewMesh(transport.MeshConfig{Name: "b", Bind: "tcp://127.0.0.1:*", Handler: func(from string, message []byte) {
		echo.Load().Queue(from, message)
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	echo.Store(b.(*mesh))
	connect(t, b, a, "a")
	expect(t, got, "b:hello")
	connect(t, a, b, "b")
	expect(t, got, "b:hello")
	for i := range 5 {
		a.(*mesh).Queue("b", fmt.Append(nil, i))
	}
	a.(*mesh).Flush()
	for i := range 5 {
		expect(t, got, fmt.Sprint("b:", i))
	}
}

// TestFrameBuffered checks that a partial frame does not count as buffered. Otherwise queued replies would
// wait for the remainder of the next message.
func TestFrameBuffered(t *testing.T) {
	for _, size := range []int{0, 1, 255, 256, 1000} {
		frame := append(framing.AppendHead(nil, 0, size), make([]byte, size)...)
		for n := range len(frame) + 1 {
			r := bufio.NewReader(bytes.NewReader(frame[:n]))
			_, _ = r.Peek(n)
			if got := frameBuffered(r); got != (n == len(frame)) {
				t.Fatalf("%d of %d bytes: %v", n, len(frame), got)
			}
		}
	}
}
