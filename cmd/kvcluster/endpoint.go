package main

import (
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// engineEndpoint expands host:port to tcp://host:port. POST /register requires the
// scheme, as Dynamo's does.
func engineEndpoint(address string) string {
	address = strings.TrimSpace(address)
	if _, _, err := net.SplitHostPort(address); err == nil && !strings.Contains(address, "/") {
		return "tcp://" + address
	}
	return address
}

// checkDialled rejects an engine endpoint with port 0, to which no node can connect. POST /register accepts
// it, as Dynamo's does, and reports the failed stream in /workers.
func checkDialled(endpoint string) error {
	port := endpoint[strings.LastIndexByte(endpoint, ':')+1:]
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n != 0 || !strings.HasPrefix(endpoint, "tcp://") || catalog.Binds(endpoint) {
		return nil
	}
	return fmt.Errorf("%s: cannot connect to port 0; use the port that the engine listens on", client.Printable(endpoint))
}
