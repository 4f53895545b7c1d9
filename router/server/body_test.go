package server

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"
)

// dial opens a connection for writing raw HTTP requests.
func dial(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(deadline)); err != nil {
		t.Fatal(err)
	}
	return conn
}

// head returns the request line and headers of a POST with a JSON body.
func head(path, more string) string {
	return "POST " + path + " HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n" + more + "\r\n\r\n"
}

// statusOf reads a response and returns its status code.
func statusOf(t *testing.T, conn net.Conn) int {
	t.Helper()
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatalf("no answer: %v", err)
	}
	res.Body.Close()
	return res.StatusCode
}

// A client that reads the response only after sending an oversized body still receives 413. A client that sends
// Expect: 100-continue receives it without sending the body.
func TestOversizedBodyGets413(t *testing.T) {
	_, address, _ := run(t, Config{})
	body := bytes.Repeat([]byte(" "), 40<<20) // more than the socket buffers hold
	for _, path := range []string{"/query", "/register", "/register_peer"} {
		for name, more := range map[string]string{
			"announced": fmt.Sprint("Content-Length: ", len(body)),
			"chunked":   "Transfer-Encoding: chunked",
			"asks":      fmt.Sprint("Expect: 100-continue\r\nContent-Length: ", len(body)),
		} {
			t.Run(path+" "+name, func(t *testing.T) {
				conn := dial(t, address)
				fmt.Fprint(conn, head(path, more))
				if name == "chunked" {
					fmt.Fprintf(conn, "%x\r\n", len(body))
				}
				if name != "asks" {
					if _, err := conn.Write(body); err != nil {
						t.Fatal(err)
					}
				}
				if name == "chunked" {
					fmt.Fprint(conn, "\r\n0\r\n\r\n")
				}
				if s := statusOf(t, conn); s != http.StatusRequestEntityTooLarge {
					t.Errorf("answered with %d", s)
				}
			})
		}
	}
}
