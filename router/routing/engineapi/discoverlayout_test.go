package engineapi

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"syscall"
	"testing"
)

// zmtpPeer returns a loopback port that announces a socket type. With "", it hangs up instead.
func zmtpPeer(t *testing.T, socketType string) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	ready := fmt.Sprintf("\x05READY\x0bSocket-Type\x00\x00\x00%c%s", len(socketType), socketType)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			var greeting [64]byte
			if _, err := io.ReadFull(conn, greeting[:]); err == nil && socketType != "" {
				fmt.Fprintf(conn, "%s\x04%c%s", greeting[:], len(ready), ready)
			}
			conn.Close()
		}
	}()
	return l.Addr().(*net.TCPAddr).Port
}

// closedPort reserves a loopback port without listening on it.
func closedPort(t *testing.T) int {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Close(fd) })
	bound := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	at, err := syscall.Getsockname(fd)
	err = errors.Join(bound, err)
	if err != nil {
		t.Fatal(err)
	}
	return at.(*syscall.SockaddrInet4).Port
}

func TestDescribeChecksTheLayout(t *testing.T) {
	pub := zmtpPeer(t, "PUB")
	sub := zmtpPeer(t, "SUB")
	silent := zmtpPeer(t, "")
	shut := closedPort(t)
	vllm := func(host string, ports ...int) canned {
		var ranks []string
		for rank, port := range ports {
			ranks = append(ranks, fmt.Sprintf(`"%d":{"endpoint":"tcp://%s:%d"}`, rank, host, port))
		}
		return canned{"/kv_event_sources": "{" + strings.Join(ranks, ",") + "}"}
	}
	sglang := func(host string, port int) canned {
		return canned{"/server_info": fmt.Sprintf(`{"kv_events":{"endpoint_host":%q,"endpoint_port_base":%d}}`, host, port)}
	}
	const connects, elsewhere = "connects to that address", "tcp://*:0"
	for name, c := range map[string]struct {
		engine canned
		want   string // "" = accepted
	}{
		"ranks on one host":                {vllm("*", pub, pub), ""},
		"a rank on another host":           {vllm("*", pub, shut), elsewhere},
		"only the HTTP port is forwarded":  {vllm("*", shut, shut), ""},
		"ranks that bound tcp://*:0":       {vllm("127.0.0.1", pub, pub), ""},
		"the same behind a firewall":       {vllm("127.0.0.1", silent), ""},
		"a collector":                      {vllm("127.0.0.1", sub), connects},
		"a collector that does not listen": {vllm("127.0.0.1", shut), connects},
		"a collector by name":              {vllm("localhost", silent), connects},
		"vLLM connects to 0.0.0.0":         {vllm("0.0.0.0", shut), connects},
		"IPv6 with a wildcard":             {vllm("*", shut), "only IPv4"},
		"SGLang binds 0.0.0.0":             {sglang("0.0.0.0", shut), ""},
		"SGLang with a collector":          {sglang("127.0.0.1", silent), connects},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			res, _ := c.engine.RoundTrip(r)
			w.WriteHeader(res.StatusCode)
			_, _ = io.Copy(w, res.Body)
		}))
		host := server.Listener.Addr().String()
		if strings.HasPrefix(name, "IPv6") { // a mapped address works on machines without IPv6
			host = strings.Replace(host, "127.0.0.1", "[::ffff:127.0.0.1]", 1)
		}
		_, err := Engine{URL: &url.URL{Scheme: "http", Host: host}, Transport: server.Client().Transport}.Describe(t.Context())
		server.Close()
		if c.want == "" && err != nil || c.want != "" && (!errors.Is(err, errLayout) || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}
