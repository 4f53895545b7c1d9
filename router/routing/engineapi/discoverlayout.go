package engineapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// errLayout is wrapped when an engine's publishers are not where it reports them.
var errLayout = errors.New("unusable KV event endpoint")

const probeTimeout = 3 * time.Second

// origin says whether an engine binds the endpoint that it reports, or connects to it.
type origin uint8

const (
	wildcard origin = iota // the engine binds, on a host that it does not name
	address                // the engine connects, or has bound vLLM's tcp://*:0 and reports the real address
	remote                 // the engine connects
)

// peer is what a probe found at an endpoint.
type peer uint8

const (
	unknown peer = iota // no answer, for example because of a firewall
	closed
	publisher
	subscriber
)

// originOf classifies a reported endpoint. vLLM binds "*" and "::", and SGLang also "0.0.0.0".
func originOf(endpoint string, vllm bool) origin {
	hostPort, tcp := strings.CutPrefix(endpoint, "tcp://")
	host, _, err := net.SplitHostPort(hostPort)
	ip := net.ParseIP(host)
	switch {
	case err != nil || !tcp:
		return wildcard
	case vllm && ip.Equal(net.IPv4zero):
		return address
	case isWildcard(host):
		return wildcard
	case vllm && ip != nil || strings.Contains(host, "::"):
		return address
	}
	return remote
}

// checkLayout probes the reported endpoints, and refuses sources whose streams would never arrive. An engine binds
// its publishers before it serves HTTP, so a closed port proves a fault. A probe without a response proves
// nothing, because the nodes may reach an address that this process cannot.
func (e Engine) checkLayout(ctx context.Context, sources []Source, origins map[uint32]origin) error {
	ipv6 := strings.Contains(e.URL.Hostname(), ":")
	if len(sources) == 1 && origins[sources[0].Rank] == wildcard && !ipv6 {
		return nil
	}
	peers := make([]peer, len(sources))
	var probes sync.WaitGroup
	for i, s := range sources {
		probes.Go(func() { peers[i] = e.probe(ctx, s.Endpoint) })
	}
	probes.Wait()
	for i, s := range sources {
		if why := layoutFault(origins[s.Rank], peers[i], peers, ipv6); why != "" {
			return fmt.Errorf("%w %.200q for rank %d of %s: %s", errLayout, s.Endpoint, s.Rank, e.URL, why)
		}
	}
	return nil
}

// layoutFault returns why a rank's stream would never arrive, with the remedy, or "".
func layoutFault(o origin, p peer, allRanks []peer, ipv6 bool) string {
	switch {
	case p == publisher:
	case o == remote || o == address && p != unknown:
		return "the engine connects to that address instead of binding it. Set its endpoint to tcp://*:PORT, " +
			"or point it at a node and register it there by ID, with tcp://*:PORT and its topic"
	case p == closed && slices.Contains(allRanks, publisher):
		return "the port is closed, so the rank runs on another host. With vLLM, set endpoint and replay_endpoint to tcp://*:0, " +
			"which reports each rank's own address; otherwise register each rank by ID and endpoint"
	case p == closed && ipv6:
		return "the port is closed, because a wildcard binds only IPv4. With vLLM, set endpoint and replay_endpoint to tcp://*:0; " +
			"otherwise use the engine's IPv4 address"
	}
	return ""
}

// probe returns what listens at an endpoint.
func (e Engine) probe(ctx context.Context, endpoint string) peer {
	hostPort, tcp := strings.CutPrefix(endpoint, "tcp://")
	if _, network := e.Transport.(*http.Transport); !tcp || !network {
		return unknown
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", hostPort)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return closed
	} else if err != nil {
		return unknown
	}
	defer conn.Close()
	context.AfterFunc(ctx, func() { conn.Close() })
	return readSocketType(conn)
}

// readSocketType finds the type of a ZMQ socket. It begins a ZMTP 3.0 handshake, but does not complete it.
func readSocketType(conn net.Conn) peer {
	var greeting [64]byte
	copy(greeting[:], "\xff\x00\x00\x00\x00\x00\x00\x00\x00\x7f\x03\x00NULL")
	if _, err := conn.Write(greeting[:]); err != nil {
		return unknown
	}
	var head [len(greeting) + 2]byte // the peer's greeting, and the flags and size of its READY
	if _, err := io.ReadFull(conn, head[:]); err != nil {
		return unknown
	}
	ready := make([]byte, head[len(head)-1])
	if _, err := io.ReadFull(conn, ready); err != nil {
		return unknown
	}
	for name, p := range map[string]peer{"\x03PUB": publisher, "\x04XPUB": publisher, "\x03SUB": subscriber, "\x04XSUB": subscriber} {
		if bytes.Contains(ready, []byte("Socket-Type\x00\x00\x00"+name)) {
			return p
		}
	}
	return unknown
}
