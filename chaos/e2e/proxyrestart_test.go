package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// activatedProxy starts proxies on a socket that outlives them, as kvcluster.socket does.
type activatedProxy struct {
	*testing.T
	socket *net.TCPListener
	engine *routingtest.Fake
}

func newActivatedProxy(t *testing.T) activatedProxy {
	socket, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	return activatedProxy{t, socket, routingtest.NewEngine(t)}
}

func (a activatedProxy) start() *rig.Process {
	binary, err := buildOnce()
	if err != nil {
		a.Fatal(err)
	}
	file, err := a.socket.File()
	if err != nil {
		a.Fatal(err)
	}
	defer file.Close()
	cmd := exec.Command("sh", "-c", `LISTEN_PID=$$ LISTEN_FDS=1 exec "$@"`, "sh", binary, "proxy", "--node-listen=127.0.0.1:0", a.engine.URL)
	cmd.ExtraFiles = append(cmd.ExtraFiles, file)
	p, err := rig.Start(cmd, filepath.Join(a.TempDir(), "log"))
	if err != nil {
		a.Fatal(err)
	}
	a.Cleanup(func() { p.Kill() })
	return p
}

// post sends a request in the background. The channel receives its status and body, or its error.
func (a activatedProxy) post(path, body string) <-chan string {
	result := make(chan string, 1)
	go func() {
		res, text, err := routingtest.Send(a.Context(), "http://"+a.socket.Addr().String(), "POST "+path, body)
		if err != nil {
			result <- err.Error()
			return
		}
		result <- fmt.Sprint(res.StatusCode, " ", text)
	}()
	return result
}

func (a activatedProxy) awaitRequests(path string, n int) {
	routingtest.Await(a.T, fmt.Sprint(n), func() string { return fmt.Sprint(a.engine.Count(path)) })
}

func (a activatedProxy) terminate(p *rig.Process) {
	if err := p.Signal(syscall.SIGTERM); err != nil {
		a.Fatal(err)
	}
	routingtest.Await(a.T, "waiting for the requests in flight", func() string { return rig.LastLines(p.Log, 20) })
}

func TestRestartOfAProxyCostsNoRequest(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	const generation = 36 * time.Second // beyond the stall timeout
	a := newActivatedProxy(t)
	a.engine.Handle(request.ChatPath, func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(generation)
		fmt.Fprint(w, `{"id":"whole"}`)
	})
	a.engine.Handle(request.ResponsesPath, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for range generation / time.Second {
			fmt.Fprint(w, "data: {}\n\n")
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
		}
		fmt.Fprint(w, "data: whole\n\n")
	})
	old := a.start()
	plain := a.post(request.ChatPath, `{"model":"m","messages":[]}`)
	streamed := a.post(request.ResponsesPath, `{"model":"m","stream":true}`)
	a.awaitRequests(request.ChatPath, 1)
	a.awaitRequests(request.ResponsesPath, 1)
	a.terminate(old)
	meanwhile := a.post(request.CompletionsPath, `{"model":"m","prompt":"a"}`)
	for _, response := range []string{<-plain, <-streamed} {
		if !strings.HasPrefix(response, "200 ") || !strings.Contains(response, "whole") {
			t.Errorf("a response in flight: %s", response)
		}
	}
	if err := old.Wait(20 * time.Second); err != nil {
		t.Error(err)
	}
	a.start()
	if response := <-meanwhile; !strings.HasPrefix(response, "200 ") {
		t.Errorf("a request during the restart: %s", response)
	}
}

func TestSecondSignalEndsADrainingProxy(t *testing.T) {
	testtier.System.Require(t)
	a := newActivatedProxy(t)
	a.engine.Handle(request.ChatPath, routingtest.Stall)
	p := a.start()
	a.post(request.ChatPath, `{"model":"m","messages":[]}`)
	a.awaitRequests(request.ChatPath, 1)
	a.terminate(p)
	await(t, 20*time.Second, func() string {
		_ = p.Signal(syscall.SIGTERM) // fails once it has ended
		if p.Running() {
			return "the proxy still runs"
		}
		return ""
	})
}
