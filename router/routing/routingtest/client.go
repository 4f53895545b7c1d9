package routingtest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// Send makes a request such as "GET /path" on a new connection. The request has the given pairs of header names
// and values, and Key as its Authorization unless the pairs replace that.
func Send(ctx context.Context, base, line, body string, pairs ...string) (*http.Response, string, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*Timeout)
	defer cancel()
	method, target, _ := strings.Cut(line, " ")
	req, err := http.NewRequestWithContext(ctx, method, base+target, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	req.Header.Set("Authorization", Key)
	for i := 0; i < len(pairs); i += 2 {
		req.Header.Set(pairs[i], pairs[i+1])
	}
	if req.Header.Get("Transfer-Encoding") == "chunked" {
		req.ContentLength = -1
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return nil, "", err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	return res, string(text), err
}

// PostHead returns the start of a POST with Key, up to its body.
func PostHead(path string, length int) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: test\r\nAuthorization: %s\r\nContent-Length: %d\r\n\r\n", path, Key, length)
}

// Upgrade returns a request with Key that switches /v1/realtime to a protocol.
func Upgrade(protocol string) string {
	return fmt.Sprintf("GET /v1/realtime HTTP/1.1\r\nHost: test\r\nAuthorization: %s\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", Key, protocol)
}

// Dial opens a connection to a base URL for the rest of the test, and writes text.
func Dial(t *testing.T, base, text string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(base, "http://"))
	if err == nil {
		t.Cleanup(func() { conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(Timeout)) // it is open
		_, err = io.WriteString(conn, text)
	}
	if err != nil {
		t.Fatal(err)
	}
	return conn
}
