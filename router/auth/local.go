package auth

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"sync"
)

// forwardingHeaders show that a proxy on this machine has passed a request on. They are in canonical form.
var forwardingHeaders = [...]string{"Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-Ip"}

var hostName = sync.OnceValue(func() string {
	name, _ := os.Hostname() // without one, localhost and addresses remain
	return strings.ToLower(name)
})

// Remote returns why a request does not count as local, or "" if it does.
//
// Only 127.0.0.1 and ::1 count, because a service mesh connects from other loopback addresses on behalf of
// anyone. A web page can make a browser connect to loopback under the page's own name (DNS rebinding). No header
// reliably tells a browser from other clients, so every request's Host must be a name that no page can control.
func Remote(r *http.Request) string {
	if !strings.HasPrefix(r.RemoteAddr, "127.0.0.1:") && !strings.HasPrefix(r.RemoteAddr, "[::1]:") {
		return "the request does not come from 127.0.0.1 or ::1"
	}
	for _, name := range forwardingHeaders {
		if r.Header[name] != nil {
			return "the request was forwarded (" + name + ")"
		}
	}
	if !namesThisMachine(r.Host) {
		return "the request's Host is not localhost, an IP address or this machine's name"
	}
	return ""
}

// Unprivileged returns why a request lacks the rights of this process's own user, or "" if it has them: it is local, and
// comes from root or that user. Any other user of the machine could otherwise register an engine, and get prompts.
func Unprivileged(r *http.Request) string {
	if why := Remote(r); why != "" {
		return why
	}
	local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	remote, _ := netip.ParseAddrPort(r.RemoteAddr) // no socket has an invalid address
	if err := CheckPeerUser(local.AddrPort(), remote); err != nil {
		return err.Error()
	}
	return ""
}

func namesThisMachine(hostPort string) bool {
	host := (&url.URL{Host: hostPort}).Hostname()
	if _, err := netip.ParseAddr(host); err == nil {
		return true
	}
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	return host == "" || host == "localhost" || host == hostName()
}

// Address returns the IP address of a request's connection, or the zero value if it has none.
func Address(r *http.Request) netip.Addr {
	from, _ := netip.ParseAddrPort(r.RemoteAddr)
	return from.Addr().Unmap().WithZone("")
}
