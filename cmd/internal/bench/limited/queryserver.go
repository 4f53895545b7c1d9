package limited

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/kvcluster/kvcluster/chaos/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// The query server's address in the hub's namespace, and the path of its endpoint.
const (
	queryServerHost = "127.0.0.1"
	queryServerPort = "7000"
	queryServerPath = "kvcluster/dynamo/backend"
)

// FrontendClient fills the fleet up with workers of Dynamo that all hold one prompt, and starts a query server with
// default settings. The client asks that server as a frontend does, so it cannot see marks.
func (c *Cluster) FrontendClient(workers int) (Client, error) {
	fleet, err := pacedfleet.Open(c.ctx, pacedfleet.Config{Workers: workers, PageSize: c.PageSize, Host: rig.Hub.IP(), Dynamo: true, Dumps: true})
	if err != nil {
		return nil, err
	}
	for i := range workers {
		fleet.Announce(i)
	}
	hashes := fleet.Hashes(fleet.Mark(0, workers))
	root := filepath.Join("/run", "discovery")
	if err := fleet.ListSome(root, c.Workers, workers); err != nil { // both fleets count their IDs from 1
		return nil, err
	}
	l := rig.Launcher{Command: []string{c.Binary}, Dir: c.Dir, Env: []string{
		"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + root, "DYN_TCP_RPC_HOST=" + queryServerHost, "DYN_TCP_RPC_PORT=" + queryServerPort,
	}}
	if _, err := l.Run("query-server", "dynamo", "--server", c.addresses()); err != nil {
		return nil, err
	}

	caller := new(dynamo.Caller)
	call := dynamo.Call{Address: queryServerHost + ":" + queryServerPort, Path: queryServerPath, Body: mockdynamo.Query(pacedfleet.Model, hashes)}
	err = c.await("the query server to credit every worker", func() error {
		ctx, cancel := context.WithTimeout(c.ctx, queryTimeout)
		defer cancel()
		scores, err := mockdynamo.Ask(ctx, caller, call.Address+"/"+call.Path, pacedfleet.Model, hashes)
		if err == nil && len(scores) < workers-c.Workers {
			err = fmt.Errorf("%d of %d have a score", len(scores), workers-c.Workers)
		}
		return err
	})
	if err == nil {
		c.counted, err = c.count() // the timeline omits the set-up
	}
	return func(ctx context.Context, _ []uint32, _ api.ID) (Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		response, err := caller.Call(ctx, call)
		// Decoding thousands of scores would fill the load's core. An error is short.
		scored := len(response) > workers
		if err == nil && !scored {
			_, err = mockdynamo.ParseScores(response)
		}
		return Reply{Scored: scored, Score: unknownScore}, err
	}, err
}
