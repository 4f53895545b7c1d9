package catalog

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// ErrEndpoint is wrapped by every error of CheckEndpoint.
var ErrEndpoint = errors.New("invalid ZMQ endpoint")

// Binds reports whether the ingest node binds the endpoint and the engines connect to it. This is the case
// for the TCP host *.
func Binds(endpoint string) bool { return strings.HasPrefix(endpoint, "tcp://*:") }

// CheckEndpoint checks the syntax of a ZeroMQ endpoint. A tcp endpoint needs a host, with IPv6 in brackets,
// and a 16-bit port; host * and port 0 are valid. ipc and inproc accept any non-empty address. The error
// messages are part of the HTTP contract.
func CheckEndpoint(endpoint string) error {
	if reason := endpointProblem(endpoint); reason != "" {
		return fmt.Errorf("%w `%s`: %s", ErrEndpoint, endpoint, reason)
	}
	return nil
}

func endpointProblem(endpoint string) string {
	scheme, addr, ok := strings.Cut(endpoint, "://")
	switch {
	case !ok:
		return "missing scheme"
	case addr == "":
		return "missing address"
	case scheme == "ipc" || scheme == "inproc":
		return ""
	case scheme != "tcp":
		return fmt.Sprintf("unsupported scheme `%s`", scheme)
	}
	host, port := "", ""
	if strings.HasPrefix(addr, "[") {
		end := strings.IndexByte(addr, ']')
		if end < 0 {
			return "missing closing `]`"
		}
		host = addr[1:end]
		rest := addr[end+1:]
		if !strings.HasPrefix(rest, ":") {
			return "missing TCP port"
		}
		port = rest[1:]
	} else {
		if strings.Count(addr, ":") != 1 {
			return "missing TCP port"
		}
		host, port, _ = strings.Cut(addr, ":")
	}
	if host == "" {
		return "missing TCP host"
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Sprintf("invalid TCP port: %q is not a number from 0 to 65535", port)
	}
	return ""
}
