// Package authtest makes the loopback connections whose user package auth checks.
package authtest

import (
	"context"
	"net"
	"net/http"
	"os"
	"syscall"
	"testing"
)

// Connect returns both ends of a loopback connection. The client's end belongs to a user; only root can name another one.
func Connect(t testing.TB, host string, uid int) (client, server net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialer := net.Dialer{Control: func(_, _ string, socket syscall.RawConn) (err error) {
		_ = socket.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), uid, -1) }) // the socket is open
		return err
	}}
	if client, err = dialer.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return client, server
}

// Own returns the server's end of a connection from this process's user.
func Own(t testing.TB) net.Conn {
	_, server := Connect(t, "127.0.0.1", os.Geteuid())
	return server
}

// Foreign returns the server's ends of loopback connections that are not known to be from root or this process's
// user, by description. One from another user is among them only if the test runs as root.
func Foreign(t testing.TB) map[string]net.Conn {
	client, closed := Connect(t, "127.0.0.1", os.Geteuid())
	client.Close()
	conns := map[string]net.Conn{"a closed socket": closed}
	if os.Geteuid() == 0 {
		_, conns["another user"] = Connect(t, "127.0.0.1", 1234)
	}
	return conns
}

// ArrivedOn returns a request as an HTTP server has it that has read it from conn.
func ArrivedOn(conn net.Conn, r *http.Request) *http.Request {
	r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, conn.LocalAddr()))
	r.RemoteAddr = conn.RemoteAddr().String()
	return r
}
