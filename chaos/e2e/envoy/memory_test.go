//go:build ondemand

package envoy

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// memoryBound is the bound of docs/proxy.md with the default --body-memory, in MiB.
func memoryBound(connections int) int { return 64 + 3*96 + connections/8 }

func (f *frontEnd) peakMiB() int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", f.process.PID()))
	must(f.T, err)
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kiB int
	_, err = fmt.Sscan(rest, &kiB)
	must(f.T, err)
	return kiB >> 10
}

func uploadHead(length int) string { return routingtest.PostHead("/v1/completions", length) }

// stall opens n connections that write what text returns and nothing more. It checks the front
// end once most of them have written it or were refused.
func (f *frontEnd) stall(load string, n int, text func(i int) string) {
	var writers sync.WaitGroup
	defer writers.Wait()
	written := make(chan struct{}, n)
	for i := range n {
		conn := f.dial("")
		defer conn.Close()
		writers.Go(func() {
			_, _ = io.WriteString(conn, text(i)) // it may be refused
			written <- struct{}{}
		})
	}
	for range n * 3 / 4 {
		<-written
	}
	f.checkServed(load, n)
}

// checkServed expects small requests to succeed, and the peak memory so far to be within the bound.
func (f *frontEnd) checkServed(load string, connections int) {
	for range 5 {
		if res, text := f.request("POST /v1/completions", tokenPrompt); res.StatusCode != http.StatusOK {
			f.Fatalf("beside %s: %d %s", load, res.StatusCode, text)
		}
	}
	peak, bound := f.peakMiB(), memoryBound(connections)
	f.Logf("peak RSS after %s: %d of %d MiB", load, peak, bound)
	if peak > bound {
		f.FailNow()
	}
}

// flood sends a request n times at once. On a busy machine some wait too long and are refused.
func (f *frontEnd) flood(load string, n int, body string, header ...string) {
	var senders sync.WaitGroup
	var served atomic.Int64
	defer senders.Wait()
	for range n {
		senders.Go(func() {
			if res, _, err := routingtest.Send(f.Context(), f.url, "POST /v1/completions", body, header...); err == nil && res.StatusCode == http.StatusOK {
				served.Add(1)
			}
		})
	}
	f.checkServed("the first "+load, n)
	senders.Wait()
	f.checkServed(load, n)
	f.Logf("%d of %d were served", served.Load(), n)
	if served.Load() == 0 {
		f.Fail()
	}
}

func tokenArray(n int) string { return `{"model":"m","prompt":[` + strings.Repeat("1,", n-1) + "1]}" }

func TestMemoryStaysBoundedAndOthersAreServed(t *testing.T) {
	filler := strings.Repeat("x", 24<<20)
	for _, command := range []string{"proxy", "picker"} {
		t.Run(command, func(t *testing.T) {
			f := startFrontEnd(t, command, nil)
			if command == "proxy" { // a gateway keeps unfinished headers from the picker
				for _, size := range []int{60 << 10, 1 << 20} {
					head := "POST /v1/completions HTTP/1.1\r\nHost: test\r\nX-Large: " + filler[:size]
					f.stall(fmt.Sprintf("headers of %d KiB", size>>10), 800, func(int) string { return head })
				}
			}
			length := func(i int) int { return []int{24 << 20, 1 << 20}[min(i/3, 1)] } // 96 MiB together
			f.stall("declared uploads", 27, func(i int) string { return uploadHead(length(i)) + "{" })
			f.stall("unfinished uploads", 27, func(i int) string { return uploadHead(length(i)) + filler[:length(i)-1] })
			f.flood("24 MiB token arrays", 9, tokenArray(12<<20))
			f.flood("token arrays that are scored", 16, tokenArray(1e6))
			f.flood("compressed bodies", 6, routingtest.Compress("zstd", filler), "Content-Encoding", "zstd")
		})
	}
}

// The beginnings of these uploads fill an allowance beyond --body-memory, which must not raise the peak.
func TestQueueOfUploadsWithoutALengthAddsNoMemory(t *testing.T) {
	const limit = 320 // MiB; release 1.0, whose allowance is a quarter as large, takes up to 300
	body := `{"model":"m","prompt":[1],"user":"` + strings.Repeat("x", 1<<20) + `"}`
	for _, command := range []string{"proxy", "picker"} {
		t.Run(command, func(t *testing.T) {
			f := startFrontEnd(t, command, nil)
			f.flood("uploads without a length", 500, body, "Transfer-Encoding", "chunked")
			if peak := f.peakMiB(); peak > limit {
				t.Errorf("the peak RSS is %d MiB, want at most %d", peak, limit)
			}
		})
	}
}

// Envoy sends up to its whole buffer in one message.
func TestWaitingBodiesStayWithTheGateway(t *testing.T) {
	bodyOf := func(bytes int) string {
		return `{"model":"m","prompt":[1],"user":"` + strings.Repeat("x", bytes) + `"}`
	}
	t.Run("streamed", func(t *testing.T) {
		f := startFrontEnd(t, "picker", nil)
		for range 3 {
			f.dial(uploadHead(24<<20) + strings.Repeat("x", 24<<20-1))
		}
		f.flood("uploads beside unfinished ones", 500, bodyOf(1<<20))
	})
	t.Run("buffered", func(t *testing.T) {
		f := startFrontEnd(t, "picker", func(c *Config) { buffered(nil, c) })
		f.flood("buffered bodies", 60, bodyOf(16<<20))
	})
}
