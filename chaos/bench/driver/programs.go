package driver

import (
	"context"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// queryPath is that of a query server's endpoint for the fleets' deployment.
const queryPath = "/kvcluster/dynamo/backend"

// QueryServer is the client of a process that speaks Dynamo's request plane.
type QueryServer struct {
	*Node
	Target   string // host:port/path
	PageSize int
	// Discards is set if the server ignores the events, so that no wait depends on its scores.
	Discards bool

	caller dynamo.Caller
	idle   chan net.Conn // nil = every request has a connection of its own
}

// DiscoveryEnv returns the environment of a program that finds Dynamo's workers in a directory.
func DiscoveryEnv(root string) []string {
	return []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + root, "DYN_TCP_RPC_HOST=127.0.0.1"}
}

// StartQueryServer starts kvcluster dynamo for the nodes, with the workers that are listed in a directory.
func (c *Cluster) StartQueryServer(root string, flags ...string) *QueryServer {
	address := FreeAddress()
	_, port, _ := net.SplitHostPort(address)
	command := slices.Concat(c.Command, []string{"dynamo", "--server", c.Servers()}, flags)
	s := c.NewQueryServer(c.RunProgram("query-server", address, command, append(DiscoveryEnv(root), "DYN_TCP_RPC_PORT="+port)...))
	s.Target = address + queryPath
	return s
}

// FreeAddress returns an unused address on loopback.
func FreeAddress() string { return bench.Must(rig.FreeAddresses(1))[0] }

// NewQueryServer returns the client of a program. The caller sets its target.
func (c *Cluster) NewQueryServer(n *Node) *QueryServer {
	s := &QueryServer{Node: n, PageSize: pacedfleet.BlockSize}
	c.Cleanup(func() {
		s.caller.Close()
		for len(s.idle) > 0 {
			(<-s.idle).Close()
		}
	})
	return s
}

// Pool makes later requests reuse their connections, as Dynamo's frontends do.
func (s *QueryServer) Pool() { s.idle = make(chan net.Conn, 64) }

// Call sends an encoded query, and returns the encoded response.
func (s *QueryServer) Call(ctx context.Context, body []byte) (response []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, ReadyTimeout)
	defer cancel()
	address, path, _ := strings.Cut(s.Target, "/")
	var conn net.Conn
	select {
	case conn = <-s.idle:
	default:
		if conn, err = new(net.Dialer).DialContext(ctx, "tcp", address); err != nil {
			return nil, err
		}
	}
	response, err = s.caller.CallOn(ctx, conn, dynamo.Call{Path: path, Body: body})
	if err == nil {
		select {
		case s.idle <- conn:
			return response, nil
		default:
		}
	}
	conn.Close()
	return response, err
}

// Scores returns the matched tokens by worker.
func (s *QueryServer) Scores(ctx context.Context, tokens []uint32) (map[string]int, error) {
	response, err := s.Call(ctx, mockdynamo.Query(pacedfleet.Model, blockhash.AppendTokens(nil, tokens, s.PageSize, blockhash.Seed)))
	if err != nil {
		return nil, err
	}
	scores, err := mockdynamo.ParseScores(response)
	matched := map[string]int{}
	for holder, blocks := range scores {
		matched[strconv.FormatUint(holder.Worker, 10)] += blocks * s.PageSize
	}
	return matched, err
}

// StartRouter starts a proxy or a picker for some nodes, which lasts as long as a scenario. It has the command and the
// environment of the nodes.
func (c *Cluster) StartRouter(s *bench.Scenario, kind RouterKind, servers string, flags ...string) *Router {
	l := &rig.Launcher{Command: c.Command, Dir: c.Dir, Env: c.Env}
	router := bench.Must(LaunchRouter(s, l, kind, servers, "", flags...))
	s.Cleanup(router.Close)
	return router
}
