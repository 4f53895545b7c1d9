package auth

import (
	"bytes"
	"net/http/httptest"
	"os"
	"testing"
)

// Users store tokens, so their values must never change. The expected one is from another implementation of HKDF.
func TestTokensAreStableAndDistinct(t *testing.T) {
	key := bytes.Repeat([]byte{1}, 32)
	if got, want := Token(key, Query), "query_14c7592847c49ba3f07afe01db768c378d1a7d3987d176f33484f35752c49a97"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	seen := map[string]bool{}
	for _, key := range [][]byte{key, key[:16]} {
		for role := Query; role <= Admin; role++ {
			seen[Token(key, role)[len(role.String()):]] = true
			if parsed, err := ParseRole(role.String()); parsed != role || err != nil {
				t.Errorf("%v is parsed as %v, %v", role, parsed, err)
			}
		}
	}
	if len(seen) != 10 {
		t.Errorf("two keys and five roles have %d secrets", len(seen))
	}
	if _, err := ParseRole("public"); err == nil {
		t.Error("the role public has a token")
	}
}

func TestRemote(t *testing.T) {
	machine, _ := os.Hostname()
	for _, c := range []struct {
		from, host, header string
		local              bool
	}{
		{"127.0.0.1:5", "127.0.0.1:8090", "", true},
		{"[::1]:5", "[::1]:8090", "", true},
		{"127.0.0.1:5", "LOCALHOST.", "", true},
		{"127.0.0.1:5", machine + ":8090", "", true},
		{"127.0.0.1:5", "", "", true},
		{"192.0.2.1:5", "localhost", "", false},
		{"127.0.0.6:5", "localhost", "", false},
		{"127.0.0.10:5", "localhost", "", false},
		{"", "localhost", "", false},
		{"127.0.0.1:5", "page.example:8090", "", false},
		{"127.0.0.1:5", "localhost.page.example", "", false},
		{"127.0.0.1:5", "127.0.0.1.page.example", "", false},
		{"127.0.0.1:5", "localhost", "x-forwarded-for", false},
		{"127.0.0.1:5", "localhost", "X-Real-IP", false},
		{"127.0.0.1:5", "localhost", "forwarded", false},
	} {
		r := httptest.NewRequest("GET", "/", nil)
		r.RemoteAddr = c.from
		r.Host = c.host
		if c.header != "" {
			r.Header.Set(c.header, "")
		}
		if why := Remote(r); (why == "") != c.local {
			t.Errorf("%+v: %q", c, why)
		}
	}
}
