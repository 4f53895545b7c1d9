//go:build ondemand

package llmd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// relayOffset is the distance from an engine's event port to its relay.
const relayOffset = 5000

// relay forwards an engine's events to llm-d, and sends heartbeats in its place. Unlike vLLM, a mock
// engine disconnects a subscriber that ignores its PINGs, which would handicap llm-d's index.
func relay(t *testing.T, eventsPort int) {
	l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", eventsPort+relayOffset))
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			subscriber, err := l.Accept()
			if err != nil {
				return
			}
			go forward(subscriber, fmt.Sprint("127.0.0.1:", eventsPort))
		}
	}()
}

func forward(subscriber net.Conn, address string) {
	defer subscriber.Close()
	engine, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer engine.Close()
	go func() { _, _ = io.Copy(subscriber, engine) }() // ends when either side closes
	buffer, subscribed := make([]byte, 512), false
	for {
		_ = subscriber.SetReadDeadline(time.Now().Add(3 * time.Second)) // Read reports a closed connection
		n, err := subscriber.Read(buffer)
		out := buffer[:n]
		subscribed = subscribed || bytes.Contains(out, []byte("kv@"))
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if err != nil && subscribed {
			out = []byte("\x04\x05\x04PONG")
		}
		if _, err := engine.Write(out); err != nil {
			return
		}
	}
}
