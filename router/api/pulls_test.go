package api

import (
	"fmt"
	"net"
	"testing"
)

func TestPullEndpoint(t *testing.T) {
	for _, c := range []struct {
		serving, address string
		rank             uint32
		want             string
	}{
		{"http://10.0.0.7:8000", "", 0, "10.0.0.7:5710"},
		{"http://Engine-0:8000/v1", "", 3, "Engine-0:5713"}, // vLLM compares hosts as text
		{"http://[fd00::7]:8000", ":7777", 1, "[fd00::7]:7778"},
		{"http://localhost:8000", "127.0.0.1", 0, "127.0.0.1:5710"},
		{"", "[fd00::8]:7777", 0, "[fd00::8]:7777"},
		{"", ":7777", 0, ""},
		{"", "", 0, ""},
		{"http://h:8000", ":65535", 1, ""},
	} {
		got := ""
		if host, port, ok := (Registration{ServingURL: c.serving, PullAddress: c.address}).PullEndpoint(c.rank); ok {
			got = net.JoinHostPort(host, fmt.Sprint(port))
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestInvalidPullAddresses(t *testing.T) {
	for _, text := range []string{
		"tcp://h:1", "h:", ":", "h:0", "h:65536", "h:x", "0.0.0.0:1", "[::]", "*:5710", "fd00::7", "u@h:1", "h:1/x", "h 1", "h\n", `h"`, "7777",
	} {
		if host, port, err := ParsePullAddress(text); err == nil {
			t.Errorf("%q is host %q and port %d", text, host, port)
		}
	}
}

func FuzzParsePullAddress(f *testing.F) {
	for _, seed := range []string{"", "h:1", ":7777", "[fd00::7]:1", "h"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		host, port, err := ParsePullAddress(text)
		if err != nil || port == 0 {
			return
		}
		again, samePort, err := ParsePullAddress(net.JoinHostPort(host, fmt.Sprint(port)))
		if err != nil || again != host || samePort != port {
			t.Errorf("%q is %q and %d, but then %q and %d: %v", text, host, port, again, samePort, err)
		}
	})
}
