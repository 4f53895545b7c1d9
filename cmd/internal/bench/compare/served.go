package compare

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// servedIndexer is the client of an arm that speaks Dynamo's request plane.
type servedIndexer struct {
	caller dynamo.Caller
	target string // host:port/path
	log    string
	hashes []uint64 // of PrepareQuery
	fleet  *pacedfleet.Fleet
	idle   chan net.Conn // Dynamo's frontends pool the connections for their requests
}

// launchServed starts Dynamo's served indexer, or kvcluster dynamo with its own node or three others, for a fleet in Dynamo's format.
func (a *PacedArm) launchServed(ctx context.Context, b *Bench) error {
	root := filepath.Join(a.Dir, "discovery")
	if err := a.Fleet.ListSome(root, 0, a.Fleet.Workers); err != nil {
		return err
	}
	at, err := rig.FreeAddresses(1)
	if err != nil {
		return err
	}
	command := slices.Concat(b.Command(a.name), []string{"dynamo", "--node-listen", at[0], "--index-timeout", "30s"})
	switch a.name {
	case ArmThree, ArmReleaseThree:
		if err := a.launchOurs(ctx, slices.Concat(harness.LowPriority, b.Command(a.name)), a.Dir, 3); err != nil {
			return err
		}
		command = slices.Concat(b.Command(a.name), []string{"dynamo", "--server", a.Nodes[0].URL + "," + a.Nodes[1].URL + "," + a.Nodes[2].URL})
	case ArmDynamo:
		command = []string{b.Python, "-c", strings.Replace(dynamoMain, "dynamo.indexer", "dynamo.router", 1),
			"--endpoint", "dynamo.backend.generate", "--router-block-size", strconv.Itoa(a.Fleet.PageSize), "--serve-indexer"}
	}
	err = a.runServer(command, at[0], "DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV="+root,
		"DYN_TCP_RPC_HOST=127.0.0.1", "DYN_TCP_RESPONSE_STREAM_HOST=lo", "DYN_EVENT_PLANE_HOST=127.0.0.1", "DYN_LOG=warn")
	if err != nil {
		return err
	}
	return a.await(ctx, func() error {
		paths, _ := filepath.Glob(mockdynamo.File(root, "instances/dynamo/backend/"+dynamo.QueryEndpoint) + "*")
		if len(paths) == 0 {
			return fmt.Errorf("no indexer is announced: %s", rig.LastLines(a.served.log, 5))
		}
		record, err := os.ReadFile(paths[0])
		a.served.target = gjson.GetBytes(record, "transport.tcp").Str
		return err
	})
}

func (a *PacedArm) launchFloor(ctx context.Context, b *Bench) error {
	at, err := rig.FreeAddresses(1)
	if err != nil {
		return err
	}
	command := slices.Concat(b.Ours, []string{"bench", "floor", at[0]})
	for i := range a.Fleet.Workers {
		command = append(command, a.Fleet.Registration(i).Endpoint)
	}
	if err := a.runServer(command, at[0]); err != nil {
		return err
	}
	a.served.target = at[0] + "/floor"
	return a.await(ctx, func() error { return dynamo.Ping(ctx, at[0]) })
}

// runServer starts the process that takes the queries. Without nodes, it stands in for one at the given address.
func (a *PacedArm) runServer(command []string, address string, env ...string) error {
	p, err := (&rig.Launcher{Command: slices.Concat(harness.LowPriority, command), Dir: a.Dir, Env: env}).Run(a.name)
	if err != nil {
		return err
	}
	n, err := harness.NewNode(p, "http://"+address, 30*time.Second)
	if err != nil {
		return err
	}
	if len(a.Nodes) == 0 {
		a.Nodes = append(a.Nodes, n)
	} else {
		a.beside = append(a.beside, n)
	}
	a.served = &servedIndexer{log: p.Log, fleet: a.Fleet, idle: make(chan net.Conn, 64)}
	return nil
}

func (s *servedIndexer) query(ctx context.Context, body []byte) (response []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, harness.ReadyTimeout)
	defer cancel()
	address, path, _ := strings.Cut(s.target, "/")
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

func (s *servedIndexer) close() {
	s.caller.Close()
	for len(s.idle) > 0 {
		(<-s.idle).Close()
	}
}

// scores returns the matched tokens by worker.
func (s *servedIndexer) scores(ctx context.Context, tokens []uint32) (map[string]int, error) {
	response, err := s.query(ctx, mockdynamo.Query(pacedfleet.Model, s.fleet.Hashes(tokens)))
	if err != nil {
		return nil, err
	}
	scores, err := mockdynamo.ParseScores(response)
	out := map[string]int{}
	for holder, blocks := range scores {
		out[strconv.FormatUint(holder.Worker, 10)] += blocks * s.fleet.PageSize
	}
	return out, err
}
