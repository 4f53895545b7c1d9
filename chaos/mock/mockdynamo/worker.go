package mockdynamo

import (
	"context"
	"fmt"
	"net"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// Serve responds to requests at a free port of host, until stop is called.
func Serve(host string, handle func(dst []byte, r dynamo.Request) []byte) (address string, stop func(), err error) {
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return "", nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		(&dynamo.Server{Handle: handle, OnError: func(error) {}}).Serve(ctx, l) // callers may be killed
	}()
	return l.Addr().String(), func() { cancel(); <-stopped }, nil
}

// Path returns the path of a rank's recovery endpoint.
func (who Identity) Path() string {
	return fmt.Sprintf("%x/dynamo/backend/worker_kv_query_source_%x", who.Worker, who.Publisher)
}

// Registration returns the settings of a rank, given the addresses of its socket and of its recovery server.
func (who Identity) Registration(endpoint, recovery string) api.Registration {
	return api.Registration{Endpoint: endpoint, Replay: "tcp://" + recovery, DynamoPublisher: who.Publisher, DynamoRecoveryPath: who.Path()}
}

// Network makes a mock engine publish as the given rank. Like a Dynamo worker, it converts the engine's batches.
// The engine must have no replay endpoint. If it restarts, the rank publishes a clear.
func Network(n transport.Network, r *Rank) transport.Network { return &network{Network: n, rank: r} }

type network struct {
	transport.Network
	rank *Rank
}

func (n *network) NewPublisher(cfg transport.PublisherConfig) (transport.Publisher, error) {
	p, err := n.Network.NewPublisher(cfg)
	return &converter{p, n.rank, event.NewDecoder(event.DecoderConfig{})}, err
}

type converter struct {
	transport.Publisher
	rank    *Rank
	decoder *event.Decoder
}

// convert returns nil for a batch without events.
func (c *converter) convert(payload []byte) (frames [][]byte, err error) {
	b, err := c.decoder.Decode(payload)
	if err != nil || len(b.Events) == 0 {
		return nil, err
	}
	var events []Event
	for _, ev := range b.Events {
		if ev.Kind == event.Cleared {
			ev.Tier = indexer.Device
		}
		content := blockhash.Content{Tokens: ev.Tokens, BlockSize: int(ev.BlockSize), Window: int(ev.BlockSize)}
		locals := content.AppendLocals(nil, blockhash.NamespaceSeed(ev.LoraName, ev.Salt))
		events = append(events, Event{Kind: ev.Kind, Tier: ev.Tier, HasParent: ev.HasParent, Parent: ev.Parent, Hashes: ev.Hashes, Locals: locals})
	}
	return c.rank.Record(events...), nil
}

func (c *converter) Publish(_ string, _ uint64, payload []byte) error {
	frames, err := c.convert(payload)
	if frames == nil {
		return err
	}
	return c.SendRaw(frames...)
}

func (c *converter) Record(_ string, _ uint64, payload []byte) error {
	_, err := c.convert(payload)
	return err
}

func (c *converter) Close() error {
	c.rank.Record(Event{Kind: event.Cleared})
	return c.Publisher.Close()
}
