package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
)

var routersClient = (*driver.Traffic).RoutersClient

// attempts is how often a client that retries sends a query.
const attempts = 3

// withRetries repeats a failed query at once, whatever the error.
func withRetries(ask driver.Client) driver.Client {
	return func(ctx context.Context, tokens []uint32, worker api.ID) (reply driver.Reply, err error) {
		for range attempts {
			if reply, err = ask(ctx, tokens, worker); err == nil {
				break
			}
		}
		return reply, err
	}
}

// retryingClient behaves like a router of release 0.9 that was given one address. It states no timeout, and sends
// a query that fails to two more nodes.
func retryingClient(t *driver.Traffic) driver.Client {
	nodes := newPlainHTTP(t.Nodes(), keepAlive)
	var known atomic.Pointer[api.RankTable]
	known.Store(new(api.RankTable))
	fields := driver.Packed[uint64](map[string]any{"model_name": t.Shape.Model, "prefixes": true}, nil)
	return func(_ context.Context, tokens []uint32, worker api.ID) (reply driver.Reply, err error) {
		body, _ := binary.Append(slices.Clip(fields), binary.LittleEndian, t.Shape.Hashes(tokens)) // takes any []uint64
		table := known.Load()
		header := fmt.Sprintf("Content-Type: %s\r\nAccept: %s\r\n%s: %d\r\n", api.PackedQuery, api.CompactScores, api.RankTableHeader, table.ID)
		began := time.Now()
		for range attempts {
			err = nodes.query(header, body, func(_ http.Header, response []byte) error {
				scores, err := api.ParseCompactScores(response, table)
				if err == nil {
					known.Store(scores.Table)
					reply = driver.ReplyOf(scores, worker)
				}
				return err
			})
			if err == nil || time.Since(began) >= 2*driver.RouterTimeout {
				break
			}
		}
		return reply, err
	}
}

// jsonClient sends and receives JSON, and knows nothing else about kvcluster.
func jsonClient(t *driver.Traffic) driver.Client { return jsonClientWith(t, keepAlive) }

func jsonClientWith(t *driver.Traffic, reuse connectionReuse) driver.Client {
	nodes := newPlainHTTP(t.Nodes(), reuse)
	return func(_ context.Context, tokens []uint32, worker api.ID) (reply driver.Reply, err error) {
		body := []byte(`{"model_name":"` + pacedfleet.Model + `","block_hashes":[`)
		for _, hash := range t.Shape.Hashes(tokens) {
			body = append(strconv.AppendUint(body, hash, 10), ',')
		}
		body = append(body[:len(body)-1], "]}"...)
		err = nodes.query("Content-Type: application/json\r\n", body, func(h http.Header, response []byte) error {
			reply = driver.Reply{Scored: true, Marked: h.Get("X-Kvcluster-Partial")+h.Get("X-Kvcluster-Stale") != ""}
			reply.Score = driver.ScoreIn(response, worker)
			return nil
		})
		return reply, err
	}
}

// frontendClient fills the fleet up with workers of Dynamo that all hold one prompt, and starts a query server with
// default settings. The client asks that server as a frontend does, so it cannot see marks.
func frontendClient(t *driver.Traffic) driver.Client {
	const root = "/run/discovery"
	fleet := t.OpenFleet(pacedfleet.Config{Workers: peakWorkers, PageSize: t.Shape.PageSize, Host: rig.Hub.IP(), Dynamo: true})
	for i := range fleet.Workers {
		fleet.Announce(i)
	}
	prompt := fleet.Mark(0, fleet.Workers)
	bench.Check(fleet.ListSome(root, t.Shape.Workers, fleet.Workers)) // both fleets count their IDs from 1
	server := t.StartQueryServer(root)
	server.PageSize = fleet.PageSize
	t.Await("the query server to credit every worker", func() error {
		scores, err := server.Scores(t, prompt)
		if want := fleet.Workers - t.Shape.Workers; err == nil && len(scores) < want {
			err = fmt.Errorf("%d of %d have a score", len(scores), want)
		}
		return err
	})
	query := mockdynamo.Query(fleet.Model, fleet.Hashes(prompt))
	return func(ctx context.Context, _ []uint32, _ api.ID) (driver.Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, driver.ProbeTimeout)
		defer cancel()
		response, err := server.Call(ctx, query)
		// Decoding thousands of scores would fill the load's core. An error is short.
		scored := len(response) > peakWorkers
		if err == nil && !scored {
			_, err = mockdynamo.ParseScores(response)
		}
		return driver.Reply{Scored: scored, Score: driver.UnknownScore}, err
	}
}

// plainHTTP sends queries to the nodes in turn, with RouterTimeout. net/http's client would fill the load's core
// before the nodes are overloaded.
type plainHTTP struct {
	nodes []*plainNode
	reuse connectionReuse
	turn  atomic.Uint32
}

// connectionReuse says when a client opens a new connection.
type connectionReuse uint8

const (
	keepAlive connectionReuse = iota // after a timeout, or if the node has closed the connection
	reconnect                        // for every request
)

type plainNode struct {
	address string
	mu      sync.Mutex
	idle    []*plainConn
}

type plainConn struct {
	net.Conn
	in *bufio.Reader
}

var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

func newPlainHTTP(nodes []*driver.Node, reuse connectionReuse) *plainHTTP {
	newNode := func(n *driver.Node) *plainNode { return &plainNode{address: strings.TrimPrefix(n.URL, "http://")} }
	return &plainHTTP{nodes: bench.Map(nodes, newNode), reuse: reuse}
}

// query posts a body with some header lines, and passes a successful response to use, which must not keep it.
func (p *plainHTTP) query(header string, body []byte, use func(http.Header, []byte) error) error {
	deadline := time.Now().Add(driver.RouterTimeout)
	n := p.nodes[int(p.turn.Add(1))%len(p.nodes)]
	conn, err := n.take(deadline)
	if err != nil {
		return err
	}
	_ = conn.SetDeadline(deadline) // a closed connection fails below, as after a failed write
	fmt.Fprintf(conn, "POST /query_by_hash HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n%s\r\n%s", n.address, len(body), header, body)
	res, err := http.ReadResponse(conn.in, nil)
	response := buffers.Get().(*bytes.Buffer)
	defer buffers.Put(response)
	response.Reset()
	if err == nil {
		_, err = response.ReadFrom(res.Body)
	}
	if err != nil || res.Close || p.reuse == reconnect {
		conn.Close()
	} else {
		n.put(conn)
	}
	switch {
	case err != nil:
		return err
	case res.StatusCode != http.StatusOK:
		return errors.New(response.String())
	}
	return use(res.Header, response.Bytes())
}

func (n *plainNode) take(deadline time.Time) (*plainConn, error) {
	n.mu.Lock()
	if last := len(n.idle) - 1; last >= 0 {
		defer n.mu.Unlock()
		conn := n.idle[last]
		n.idle = n.idle[:last]
		return conn, nil
	}
	n.mu.Unlock()
	conn, err := (&net.Dialer{Deadline: deadline, Control: resetOnClose}).Dial("tcp", n.address)
	if err != nil {
		return nil, err
	}
	return &plainConn{conn, bufio.NewReader(conn)}, nil
}

// resetOnClose avoids TIME_WAIT, which would use up the ports of this one host that stands for many. It precedes
// the dial, because one that times out also closes its connection.
func resetOnClose(_, _ string, socket syscall.RawConn) error {
	var err error
	controlErr := socket.Control(func(fd uintptr) {
		err = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	})
	return errors.Join(controlErr, err)
}

func (n *plainNode) put(conn *plainConn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.idle = append(n.idle, conn)
}
