package dynamo

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// maxChannels bounds the subscriptions for one deployment.
const maxChannels = 256

// activity tells which deployments have traffic. Frontends are not in discovery, so it listens to the workers.
type activity struct {
	deployments map[string]*overheard
	stop        func()
}

// overheard is the subscriber of one deployment's channels.
type overheard struct {
	channels int
	busy     atomic.Bool
}

func (o *overheard) OnMessage([][]byte) { o.busy.Store(true) }
func (*overheard) OnConnect()           {}
func (*overheard) OnDisconnect()        {}

func watchActivity(ctx context.Context, channels []*registry.Record, serves func(namespace string) bool) (activity, error) {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		return activity{}, err
	}
	loop, err := network.NewLoop("activity")
	if err != nil {
		network.Close()
		return activity{}, err
	}
	a := activity{deployments: map[string]*overheard{}}
	for _, channel := range channels {
		if namespace := channel.Scope.Endpoint.Namespace; namespace != "" && serves(namespace) {
			a.subscribe(loop, api.DeploymentOf(namespace), channel.Transport.Config.Endpoint)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { _ = loop.Run(ctx) }) // after a failure the deployments seem idle, and the switch says so
	a.stop = func() {
		cancel()
		running.Wait()
		network.Close()
	}
	return a, nil
}

func (a activity) subscribe(loop transport.Loop, deployment, endpoint string) {
	o := a.deployments[deployment]
	if o == nil {
		o = new(overheard)
		a.deployments[deployment] = o
	}
	if o.channels < maxChannels {
		o.channels++
		loop.Post(func() { _, _ = loop.Subscribe(transport.SubscribeConfig{Endpoint: endpoint}, o) }) // the other channels may suffice
	}
}

func (a activity) busy(deployment string) bool {
	o := a.deployments[deployment]
	return o != nil && o.busy.Load()
}

// await returns once a deployment has shown traffic, or at the deadline.
func (a activity) await(ctx context.Context, deployment string, deadline time.Time) {
	for !a.busy(deployment) && ctx.Err() == nil && time.Now().Before(deadline) {
		time.Sleep(surveyEvery)
	}
}
