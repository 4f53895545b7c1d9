package deploy

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// mockDynamo starts a worker and Dynamo's indexer at a host, and returns their records by key.
func mockDynamo(t *testing.T, host string) map[string]map[string]any {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	serve := func(handle func([]byte, dynamo.Request) []byte) string {
		address, stop, err := mockdynamo.Serve(host, handle)
		check(err)
		t.Cleanup(stop)
		return address
	}
	network, err := zmq.New(zmq.Config{})
	check(err)
	t.Cleanup(func() { check(network.Close()) })
	socket, err := network.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://" + host + ":*"})
	check(err)
	t.Cleanup(func() { check(socket.Close()) })
	rank := mockdynamo.NewRank(mockdynamo.Identity{Worker: 1, Publisher: 11}, 4)
	rank.Record(mockdynamo.Event{Kind: event.Stored, Hashes: []uint64{1}, Locals: []uint64{2}})
	listing := mockdynamo.Listing{Identity: rank.Identity, Namespace: "dynamo", Model: "tiny", BlockSize: 16, Endpoint: socket.Endpoint()}
	listing.Recovery = serve(func(dst []byte, r dynamo.Request) []byte { return rank.Recover(dst, r.Body) })
	indexer := serve(func(dst []byte, _ dynamo.Request) []byte {
		var scores dynamo.Scores
		scores.Add([]dynamo.Rank{dynamo.NewRank(1, 0)}, [4]uint32{1})
		return scores.Append(dst)
	})
	records := listing.Records()
	records["instances/dynamo/backend/kv_indexer_query/7"] = map[string]any{
		"type": "Endpoint", "namespace": "dynamo", "component": "backend", "endpoint": dynamo.QueryEndpoint, "instance_id": 7,
		"transport": map[string]any{"tcp": indexer + "/7/" + dynamo.QueryEndpoint},
	}
	return records
}
