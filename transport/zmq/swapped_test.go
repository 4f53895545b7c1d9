package zmq

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/pebbe/zmq4"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	select {
	case l <- string(line):
	default:
	}
	return len(line), nil
}

func TestRefusedConnectionIsNamed(t *testing.T) {
	// A socket that is bound and does not listen keeps its port closed.
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	address, _ := unix.Getsockname(fd)
	lines, r := make(logLines, 16), transporttest.NewRecorder()
	l, _, on := subscribed(t, Config{}, r)
	on(func() {
		l.log = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
		_, err = l.Subscribe(transport.SubscribeConfig{Endpoint: fmt.Sprint("tcp://127.0.0.1:", address.(*unix.SockaddrInet4).Port)}, r)
	})
	if err != nil {
		t.Fatal(err)
	}
	select {
	case line := <-lines:
		if !strings.Contains(line, "connection refused") || strings.Contains(line, swapHint) {
			t.Errorf("the warning has the wrong cause: %s", line)
		}
	case <-time.After(30 * time.Second):
		t.Error("no warning")
	}
}

func TestSwappedEndpointsOfLibzmqAreNamed(t *testing.T) {
	for _, kind := range []zmq4.Type{zmq4.ROUTER, zmq4.PUB} {
		t.Run(kind.String(), func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ctx, err := zmq4.NewContext()
			must(err)
			defer ctx.Term()
			engine, err := ctx.NewSocket(kind)
			must(err)
			defer engine.Close()
			must(engine.Bind("tcp://127.0.0.1:*"))
			endpoint, err := engine.GetLastEndpoint()
			must(err)

			lines, r := make(logLines, 16), transporttest.NewRecorder()
			l, _, on := subscribed(t, Config{}, r)
			on(func() {
				l.log = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
				if kind == zmq4.ROUTER {
					_, err = l.Subscribe(transport.SubscribeConfig{Endpoint: endpoint}, r)
				} else {
					_, err = l.OpenReplay(endpoint, 0, r)
				}
			})
			must(err)
			select {
			case line := <-lines:
				if !strings.Contains(line, swapHint) {
					t.Errorf("the warning lacks the remedy: %s", line)
				}
			case <-time.After(30 * time.Second):
				t.Error("no warning")
			}
		})
	}
}
