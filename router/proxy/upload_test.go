package proxy

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// The images need more than the budget, so some streams wait. Their unread bytes must not stop the others.
func TestImagesOnOneHTTP2Connection(t *testing.T) {
	// Images may fill 12 MiB of this. Under the race detector, passing a full-sized budget would outlast their wait.
	r := newRig(t, func(c *Config) { c.BodyMemory = 16 << 20 })
	r.b.Handle(chatPath, func(_ http.ResponseWriter, req *http.Request) { _, _ = io.Copy(io.Discard, req.Body) })
	transport := &http.Transport{Protocols: new(http.Protocols), MaxConnsPerHost: 1}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	image := `{"model":"alias","user":"` + strings.Repeat("x", 2<<20) + `"}`
	var clients sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			req, _ := http.NewRequestWithContext(t.Context(), "POST", r.url+chatPath, strings.NewReader(image))
			res, err := transport.RoundTrip(req)
			if err != nil {
				t.Error(err)
				return
			}
			defer res.Body.Close()
			if text, _ := io.ReadAll(res.Body); res.StatusCode != http.StatusOK {
				t.Errorf("status %d: %s", res.StatusCode, text)
			}
		})
	}
	clients.Wait()
}
