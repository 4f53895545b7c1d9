package report

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// The RPCs that methodReport replaces. Their requests are empty.
const (
	methodSizes  = "index.sizes"  // returns Report.Stripes
	methodMemory = "index.memory" // returns the Memory that goes with them, in msgpack; since protocol 11
	methodUsage  = "ingest.usage" // returns the latest sample of Memory, in JSON; since protocol 11
)

func (r *Reporter) serveOlderPeers() {
	r.deps.Peers.Handle(methodSizes, func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
		return r.encodeStripes(ctx)
	})
	r.deps.Peers.Handle(methodMemory, func(context.Context, string, []byte) ([]byte, error) {
		usage, sampled := r.deps.Memory()
		if !sampled {
			return nil, errors.New("the node is starting")
		}
		return msgpack.Marshal(r.withCurrentIndex(usage))
	})
	r.deps.Peers.Handle(methodUsage, func(context.Context, string, []byte) ([]byte, error) {
		usage, _ := r.deps.Memory()
		return json.Marshal(usage)
	})
}

// fetchFromOlderPeer assembles a report, which has no Load.
func (r *Reporter) fetchFromOlderPeer(ctx context.Context, name string, req request) (out Report, err error) {
	call := r.deps.Peers.Caller(name)
	if !req.Stripes {
		response, err := call(ctx, methodUsage, nil)
		if err == nil {
			err = json.Unmarshal(response, &out.Memory)
		}
		return out, err
	}
	out.Stripes, err = call(ctx, methodSizes, nil)
	if err != nil {
		return out, err
	}
	response, err := call(ctx, methodMemory, nil)
	if errors.Is(err, link.ErrMethod) && !r.deps.Peers.View().Supports(state.Protocol11) {
		return out, nil // that release has no budget
	}
	if err == nil {
		err = state.Unmarshal(response, &out.Memory)
	}
	out.Unmeasured = err != nil
	return out, nil
}
