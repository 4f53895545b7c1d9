package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// guestPrefix begins the name of every guest, of its model and of its address. A pushing guest has a port instead.
const guestPrefix = "guest"

const maxGuests = 3

// guest is a worker of a further model, which comes and goes during a schedule. Its scores are not checked. It must
// not disturb the engines' model, and must leave nothing behind.
type guest struct {
	catalog.Registration
	pub transport.Publisher
	seq uint64
}

// guests is the state of Config.Guests. It has its own random numbers, so that a seed gives the same steps without them.
type guests struct {
	rng       *rand.Rand
	present   []*guest
	added     int
	dismissed time.Time // when dismissGuests last unregistered some
}

// changeGuests lets a guest come or go before some of the steps.
func (w *world) changeGuests() {
	g := &w.guests
	at := pick(w.up(), g.rng.IntN(1000))
	switch choice := g.rng.IntN(8); {
	case !w.cfg.Guests || at == nil:
	case len(g.present) == 0, choice < 2 && len(g.present) < maxGuests:
		w.addGuest(at, g.rng.IntN(3) > 0)
	case choice == 2:
		w.closeGuest(g.present[0])
		w.unregister(at, g.present[0].Worker, g.present[0].Group.Model)
		g.present = g.present[1:]
	}
}

// addGuest starts a guest and registers it at a node. A pushing guest stays with that node.
func (w *world) addGuest(at *node, pushes bool) {
	number := w.guests.added
	w.guests.added++
	id := fmt.Sprint(guestPrefix, number)
	g := &guest{Registration: catalog.Registration{
		Worker:         id,
		Group:          catalog.GroupKey{Model: fmt.Sprint(guestPrefix, "-model-", number/2)},
		BlockSize:      blockTokens,
		Endpoint:       id + "-events",
		ReplayEndpoint: id + "-replay",
	}}
	if pushes {
		g.Endpoint = fmt.Sprint("tcp://*:", 5000+number)
		w.counts.Pushers++
	}
	var err error
	g.pub, err = w.net.mem.NewPublisher(transport.PublisherConfig{Endpoint: g.Endpoint, Connect: pushes, ReplayEndpoint: g.ReplayEndpoint, FourFrames: true})
	if err != nil {
		w.fail("start %s: %v", id, err)
		return
	}
	w.guests.present = append(w.guests.present, g)
	w.logf("%s of %s is registered at %s, with the endpoint %s", id, g.Group.Model, at.name, g.Endpoint)
	w.background(10*time.Second, at, func(ctx context.Context, p *process) error {
		return p.member.Node().Register(ctx, g.Registration)
	}, func(err error) { w.logf("register %s: %v", id, err) })
}

func (w *world) unregister(at *node, instance, model string) {
	w.background(5*time.Second, at, func(ctx context.Context, p *process) error {
		return p.member.Node().Unregister(ctx, catalog.Unregistration{Worker: instance, Model: model})
	}, func(err error) { w.logf("unregister %s at %s: %v", instance, at.name, err) })
}

func (w *world) closeGuest(g *guest) {
	if err := g.pub.Close(); err != nil {
		w.fail("close %s: %v", g.Worker, err)
	}
}

func (w *world) closeGuests() {
	for _, g := range w.guests.present {
		w.closeGuest(g)
	}
	w.guests.present = nil
}

// guestTraffic lets some guests store a prompt, and now and then queries their models. A few batches are lost.
func (w *world) guestTraffic() {
	rng := w.guests.rng
	for _, g := range w.guests.present {
		if rng.IntN(4) > 0 {
			continue
		}
		p := w.prompts[rng.IntN(numPrompts)]
		store := encode.Event{Kind: eventengine.Stored, Hashes: p.engines, Medium: encode.VLLMMap.Medium(indexer.Device), Group: -1, Tokens: p.tokens, BlockSize: blockTokens}
		batch := encode.Batch{Time: float64(time.Now().UnixMicro()) / 1e6, Events: []encode.Event{store}}
		if rng.IntN(50) == 0 {
			g.seq++
		}
		if err := g.pub.Publish("", g.seq, encode.Append(nil, encode.VLLMMap, &batch)); err != nil {
			w.fail("%s publishes: %v", g.Worker, err)
		}
		g.seq++
		if at := pick(w.up(), rng.IntN(1000)); at != nil && rng.IntN(4) == 0 {
			w.background(time.Second, at, func(ctx context.Context, asked *process) error {
				_, err := asked.askModel(ctx, g.Group, p)
				return err
			}, func(error) {})
		}
	}
}

// dismissGuests stops all guests, and unregisters those in the catalog. It returns a problem while there are any.
func (w *world) dismissGuests() string {
	w.closeGuests()
	v, at := w.view(), pick(w.up(), w.guests.rng.IntN(1000))
	if v == nil || at == nil {
		return ""
	}
	registered := slices.DeleteFunc(slices.Clone(v.Catalog.Workers()), func(x catalog.Worker) bool { return x.Group.Key == groupKey })
	if len(registered) == 0 {
		return ""
	}
	if time.Since(w.guests.dismissed) > 5*time.Second {
		w.guests.dismissed = time.Now()
		for _, x := range registered {
			w.unregister(at, x.Name, x.Group.Key.Model)
		}
	}
	return registered[0].Name + " is still registered"
}
