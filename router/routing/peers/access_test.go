package peers

import (
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/kvcluster/kvcluster/router/auth/authtest"
)

func TestWhoMayReadTheStream(t *testing.T) {
	withToken := func(token string) *Set {
		s := newSet()
		if token != "" {
			s.Token = func() string { return token }
		}
		s.resolved[Address{"routers", 1}] = []netip.Addr{netip.MustParseAddr("::ffff:192.0.2.7")}
		return s
	}
	const sidecar = "127.0.0.6:1"
	for _, c := range []struct {
		own, readers, from string
		want               bool
	}{
		{"a", "b", "192.0.2.7:1", true},
		{"a", "a", sidecar, true},
		{"a", "b", sidecar, false},
		{"a", "", "192.0.2.8:1", false},
		{"", "", "192.0.2.8:1", false},
	} {
		r := httptest.NewRequest("GET", "http://localhost"+Path, nil)
		r.RemoteAddr = c.from
		r.Header.Set(proofHeader, withToken(c.readers).proof())
		if got := withToken(c.own).admits(r); got != c.want {
			t.Errorf("%+v: admitted %v", c, got)
		}
	}
}

func TestOnlyTheRoutersOwnUserReadsTheStreamWithoutAToken(t *testing.T) {
	r := httptest.NewRequest("GET", "http://localhost"+Path, nil)
	if !newSet().admits(authtest.ArrivedOn(authtest.Own(t), r)) {
		t.Error("the router's user is refused")
	}
	for caller, conn := range authtest.Foreign(t) {
		if newSet().admits(authtest.ArrivedOn(conn, r)) {
			t.Errorf("%s is admitted", caller)
		}
	}
}
