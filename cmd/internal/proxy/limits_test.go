package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/routing"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/routingtest"
)

func uploadHead(length int) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: proxy\r\nContent-Length: %d\r\n\r\n", chatPath, length)
}

func TestStalledUploadsDoNotStopOtherClients(t *testing.T) {
	r := newRig(t, func(c *Config) { c.BodyMemory = routing.MinBodyMemory })
	for i := range 27 {
		r.dial(uploadHead([]int{24 << 20, 1 << 20}[min(i/3, 1)]) + "{")
	}
	r.await("/metrics", "kvcluster_proxy_body_bytes 54\n")
	r.chat(hello, "200 b/1 cache")

	stalled := r.dial(uploadHead(24<<20) + strings.Repeat(" ", 24<<20-2))
	r.await("/metrics", "kvcluster_proxy_body_bytes 2.5165") // 24 MiB
	if res, text := r.request("POST "+chatPath, hello+strings.Repeat(" ", 13<<20)); res.StatusCode != http.StatusOK {
		t.Errorf("beside a stalled upload: %s", text)
	}
	_, _ = io.WriteString(stalled, " ") // fails if the idle timeout came first
	if res := r.readResponse(stalled); res.StatusCode != http.StatusRequestTimeout {
		t.Errorf("the stalled upload: status %d", res.StatusCode)
	}
	routingtest.Await(t, "refused a request: body_timeout", r.log.String)
}

func TestRefusalsBeforeAHandlerAreCounted(t *testing.T) {
	r := newRig(t)
	for reason, c := range map[string]struct {
		text   string
		status int
	}{
		"headers_too_large": {"GET /health HTTP/1.1\r\nHost: proxy\r\nX: " + strings.Repeat("x", routing.MaxHeaders+8<<10), http.StatusRequestHeaderFieldsTooLarge},
		"malformed_request": {"this is not HTTP\r\n\r\n", http.StatusBadRequest},
	} {
		conn := r.dial("GET /health HTTP/1.1\r\nHost: proxy\r\n\r\n")
		r.readResponse(conn)
		_, _ = io.WriteString(conn, c.text) // the response shows a failure
		for _, from := range []io.Reader{conn, r.dial(c.text)} {
			if res := r.readResponse(from); res.StatusCode != c.status {
				t.Errorf("%s: status %d", reason, res.StatusCode)
			}
		}
		r.awaitRefusals(reason, 2)
	}
	r.b.Fail(chatPath, http.StatusBadRequest) // an engine's error is no refusal
	r.chat(hello, "400 / ")
	r.awaitRefusals("malformed_request", 2)
}

func TestLargeHeadersShareABound(t *testing.T) {
	r := newRig(t)
	large := strings.Repeat("x", routing.MaxHeaders-1<<10)
	hold := func() (func(), bool) {
		release, refusal := r.proxy.front.HoldHeaders(routing.FreeHeaders + r.proxy.cfg.BodyMemory/4)
		return release, refusal == nil
	}
	awaitFree := func(want bool) {
		t.Helper()
		routingtest.Await(t, fmt.Sprint(want), func() string {
			release, free := hold()
			if free {
				release()
			}
			return fmt.Sprint(free)
		})
	}
	unfinished := r.dial("POST " + chatPath + " HTTP/1.1\r\nX: " + large)
	awaitFree(false)
	unfinished.Close()
	awaitFree(true)

	r.b.Handle(chatPath, openStream)
	open := r.dial(strings.Replace(uploadHead(len(hello)), "Host:", "X: "+large+"\r\nHost:", 1) + hello)
	if res := r.readResponse(open); res.StatusCode != http.StatusOK {
		t.Errorf("with large headers: status %d", res.StatusCode)
	}
	awaitFree(false)
	open.Close()
	awaitFree(true)

	release, _ := hold()
	defer release()
	if res, text := r.request("POST "+completionsPath, hello); res.StatusCode != http.StatusOK {
		t.Errorf("small headers while the memory for large ones is exhausted: %s", text)
	}
}
