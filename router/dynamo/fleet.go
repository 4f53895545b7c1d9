package dynamo

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	"github.com/kvcluster/kvcluster/shard/catalog"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// indexGroup is a model in a routing group. The routing group is a Dynamo component, as NAMESPACE/COMPONENT.
type indexGroup struct{ group, model string }

type rankKey struct {
	instance api.ID
	rank     uint32
}

// fleet is what one version of the records says about the served namespaces. It is immutable.
type fleet struct {
	version  uint64
	groups   map[string]component        // routing groups with a model card
	models   map[indexGroup]string       // the base model of each model and adapter
	ranks    []*rankSet                  // that can be indexed. Successive fleets share the sets that are unchanged.
	indexed  map[indexGroup]uint32       // the block sizes of the groups with such ranks
	indexers map[string]indexers         // by routing group
	choices  map[string]*registry.Record // by deployment
	// unsupported describes the first record that keeps a worker from being indexed; "" = none.
	unsupported string
	inexact     string // describes the first worker whose events promise too much; "" = none
}

type rankSet map[rankKey]client.Registration

func newFleet() *fleet {
	return &fleet{
		groups: map[string]component{}, indexers: map[string]indexers{}, models: map[indexGroup]string{},
		indexed: map[indexGroup]uint32{}, choices: map[string]*registry.Record{},
	}
}

func (f *fleet) allRanks(yield func(rankKey, client.Registration) bool) {
	for _, set := range f.ranks {
		for key, rank := range *set {
			if !yield(key, rank) {
				return
			}
		}
	}
}

// rank returns the zero value for an unknown rank.
func (f *fleet) rank(key rankKey) client.Registration {
	if len(f.ranks) == 0 {
		return client.Registration{}
	}
	worker, _ := catalog.DynamoWorkerID(string(key.instance))
	return (*f.ranks[partOf(worker, len(f.ranks))])[key]
}

func (f *fleet) numRanks() (n int) {
	for _, set := range f.ranks {
		n += len(*set)
	}
	return n
}

// component counts the workers of a routing group.
type component struct {
	ranks      int // that should publish events, even if they cannot be indexed
	prefilling int // workers that frontends choose by their caches
}

func (c component) queried() bool { return c.prefilling > 0 }

const noWorkers = "Dynamo's discovery has no workers; if some are running, give kvcluster their DYN_DISCOVERY_BACKEND, its settings and DYN_NAMESPACE"

const eventsRemedy = "kvcluster needs Dynamo 1.4 or later, with KV events on, DYN_EVENT_PLANE=zmq and no DYN_ZMQ_BROKER_* variable"

// recordEndpoint is announced by Dynamo's own indexer for frontends that use no events.
const recordEndpoint = "kv_indexer_record_routing_decision"

// publisher identifies the sources that belong to a card.
type publisher struct {
	scope  registry.EndpointID
	worker uint64
}

// survey joins the cards and sources of some workers with their channels. The result has one set of ranks.
func survey(records map[registry.Key]*registry.Record, channelOf func(publisher uint64) *registry.Record, serves func(namespace string) bool) *fleet {
	f := newFleet()
	f.ranks = []*rankSet{{}}
	var endpoints []entry
	var cards, adapters []*registry.Record
	sources := map[publisher][]*registry.Record{}
	for key, r := range records {
		switch {
		case r.Type == registry.Unreadable:
			f.fault("the discovery record %.200q is unreadable (%.200s); %s", key.Name, r.Endpoint, eventsRemedy)
		case r.Type == registry.Source && r.Topic == plane.Topic:
			p := publisher{r.Scope.Endpoint, r.Metadata.Worker.ID}
			sources[p] = append(sources[p], r)
		case r.Type == registry.Choice:
			f.choices[r.Namespace] = r
		case !serves(r.Namespace):
		case r.Type == registry.Endpoint, r.Type == registry.Fallback:
			endpoints = append(endpoints, entry{key, r})
		case r.Type == registry.Model && r.Adapter != "":
			adapters = append(adapters, r)
		case r.Type == registry.Model:
			cards = append(cards, r)
		}
	}
	slices.SortFunc(endpoints, func(a, b entry) int { return cmp.Compare(a.key.Name, b.key.Name) })
	for _, e := range endpoints {
		f.addEndpoint(e)
	}
	slices.SortFunc(cards, func(a, b *registry.Record) int { // so that all query servers choose the same instance names
		return cmp.Or(cmp.Compare(a.InstanceID, b.InstanceID), cmp.Compare(a.Key(), b.Key()))
	})
	baseOf, taken := map[string]string{}, map[uint64]indexGroup{}
	for _, card := range cards {
		g := groupOf(card)
		f.models[g], baseOf[card.Key()] = g.model, g.model
		scope := cmp.Or(card.Card.Runtime.EventScope, &registry.EndpointID{Namespace: card.Namespace, Component: card.Component, Name: card.Endpoint})
		own := sources[publisher{*scope, card.InstanceID}]
		f.addWorker(card, len(own))
		if len(own) == 0 {
			continue
		}
		instance := strconv.FormatUint(card.InstanceID, 10)
		if first, ok := taken[card.InstanceID]; !ok {
			taken[card.InstanceID] = g
		} else if first != g {
			instance += "/" + g.group + "/" + g.model
		}
		f.addRanks(api.ID(instance), card, own, channelOf)
	}
	for _, card := range adapters {
		if base := baseOf[card.Key()]; base != "" {
			f.addModel(groupOf(card), base)
		}
	}
	return f
}

// add adds the survey of other workers. Conflicts are settled regardless of order.
func (f *fleet) add(part *fleet) {
	for group, c := range part.groups {
		sum := f.groups[group]
		f.groups[group] = component{sum.ranks + c.ranks, sum.prefilling + c.prefilling}
	}
	for g, base := range part.models {
		f.addModel(g, base)
	}
	for g, size := range part.indexed {
		f.indexed[g] = max(f.indexed[g], size)
	}
	f.ranks = append(f.ranks, part.ranks...)
	f.unsupported, f.inexact = firstText(f.unsupported, part.unsupported), firstText(f.inexact, part.inexact)
}

// addModel prefers a base model to an adapter of the same name.
func (f *fleet) addModel(g indexGroup, base string) {
	if base == g.model {
		f.models[g] = base
	} else if f.models[g] != g.model {
		f.models[g] = firstText(f.models[g], base)
	}
}

func groupOf(card *registry.Record) indexGroup {
	return indexGroup{card.Namespace + "/" + card.Component, card.Card.Name}
}

// firstText returns the first in sort order that is not empty, so that no result depends on the order of a map.
func firstText(a, b string) string { return cmp.Or(min(a, b), max(a, b)) }

func (f *fleet) fault(format string, args ...any) {
	f.unsupported = firstText(f.unsupported, fmt.Sprintf(format, args...))
}

// choice returns the side that a group's deployment was last switched to, or "". Release 0.7 only marked the records.
func (f *fleet) choice(group string) registry.Side {
	if r := f.choices[api.DeploymentOf(group)]; r != nil {
		return r.Note.Side
	}
	if slices.ContainsFunc(f.indexers[group].records, func(e entry) bool { return e.Note.Chosen }) {
		return registry.Dynamo
	}
	return ""
}

func (f *fleet) baseModels(group string) (models []string) {
	for g, base := range f.models {
		if g == (indexGroup{group, base}) {
			models = append(models, base)
		}
	}
	slices.Sort(models)
	return models
}

func (f *fleet) addEndpoint(e entry) {
	group := e.group()
	x := f.indexers[group]
	switch {
	case e.Type == registry.Fallback:
		x.fallbacks = append(x.fallbacks, e)
	case e.Endpoint == recordEndpoint:
		x.conflict = "its indexer runs with --no-router-kv-events, and tolerates no other; stop it, remove that flag from the frontends"
	case e.Endpoint == plane.QueryEndpoint && e.Transport.TCP == "":
		x.conflict = "its indexer is on the NATS request plane; set DYN_REQUEST_PLANE=tcp everywhere"
	case e.Endpoint == plane.QueryEndpoint:
		x.records = append(x.records, e)
	case e.Endpoint == registry.PresenceEndpoint:
		x.servers = append(x.servers, e)
	}
	f.indexers[group] = x
}

// addWorker counts a worker, and reports one that lacks sources although its role needs them.
func (f *fleet) addWorker(card *registry.Record, sources int) {
	group, runtime := groupOf(card).group, card.Card.Runtime
	c, ranks := f.groups[group], int(runtime.Ranks)
	c.ranks += min(sources, cmp.Or(ranks, sources))
	if role := card.Card.WorkerType; role != "decode" && role != "encode" {
		c.prefilling++
		if sources == 0 && (runtime.Publishes == nil || *runtime.Publishes) {
			c.ranks += max(ranks, 1)
			f.fault("worker %d of %.80q announces no KV events; %s", card.InstanceID, group, eventsRemedy)
		}
		if recomputesLastBlock(card) {
			f.inexact = firstText(f.inexact, fmt.Sprintf("worker %d of %.80q uses EAGLE, so its scores can be one block too high, as with Dynamo's indexer; no action is needed", card.InstanceID, group))
		}
	}
	f.groups[group] = c
}

// recomputesLastBlock reports whether a hit also needs the state of vLLM's drafter, which its last block lacks.
// That is not so if the card declares a look-ahead, as SGLang's and, from Dynamo 1.8, vLLM's do. The hashes of events
// and queries then cover the drafter's tokens.
func recomputesLastBlock(card *registry.Record) bool {
	runtime := card.Card.Runtime
	return !runtime.Eagle && runtime.Lookahead == 0 && strings.HasPrefix(string(runtime.Data.Speculation), "eagle")
}

func (f *fleet) addRanks(instance api.ID, card *registry.Record, sources []*registry.Record, channelOf func(uint64) *registry.Record) {
	g, runtime, perRank := groupOf(card), card.Card.Runtime, map[uint32]int{}
	for _, s := range sources {
		perRank[s.Metadata.Worker.Rank]++
	}
	for _, s := range sources {
		rank, channel := s.Metadata.Worker.Rank, channelOf(s.Publisher)
		fault := func(text string) { f.fault("worker %s rank %d of %.80q %s", instance, rank, g.group, text) }
		switch {
		case runtime.Ranks > 0 && rank-runtime.FirstRank >= runtime.Ranks: // Dynamo does not route to it
			continue
		case perRank[rank] > 1:
			fault("has two event sources, so neither is used; stop the process that should have ended")
			continue
		case channel == nil || channel.Transport.Kind != "Zmq":
			fault("publishes through NATS or a broker, where a node cannot subscribe to single workers; " + eventsRemedy)
			continue
		}
		r := client.Registration{Instance: instance, Model: g.model, Group: g.group, BlockSize: card.Card.BlockSize, Rank: rank}
		r.Endpoint, r.DynamoPublisher = channel.Transport.Config.Endpoint, s.Publisher
		r.UntrackedGroups = recomputesLastBlock(card)
		if target := s.Metadata.Recovery; target != nil && target.Transport.TCP == "" {
			fault("is on the NATS request plane, so lost events cannot be recovered; set DYN_REQUEST_PLANE=tcp")
		} else if target != nil {
			address, path, _ := strings.Cut(target.Transport.TCP, "/")
			r.Replay, r.DynamoRecoveryPath = "tcp://"+address, path
		}
		(*f.ranks[0])[rankKey{instance, rank}], f.indexed[g] = r, max(f.indexed[g], r.BlockSize)
	}
}

// surveyParts balances the cost of surveying one part against that of adding up all, for thousands of workers.
const surveyParts = 64

// surveyor turns changes of the records into fleets. It divides the workers into parts, and surveys only the parts
// that have changed. It belongs to one goroutine.
type surveyor struct {
	serves   func(namespace string) bool
	parts    []part             // the first also has the records that belong to no worker
	channels map[uint64][]entry // by publisher, because a channel does not name its worker
}

type part struct {
	records    map[registry.Key]*registry.Record
	surveyed   *fleet          // nil = outdated
	publishers map[uint64]bool // whose channels that survey has looked for
}

func newSurveyor(parts int, serves func(namespace string) bool) *surveyor {
	s := &surveyor{serves: serves, parts: make([]part, parts), channels: map[uint64][]entry{}}
	for i := range s.parts {
		s.parts[i] = part{records: map[registry.Key]*registry.Record{}, publishers: map[uint64]bool{}}
	}
	return s
}

// partOf uses Fibonacci hashing, because etcd's IDs advance in regular steps. Worker 0 is in part 0.
func partOf(worker uint64, parts int) uint64 {
	return worker * 0x9e3779b97f4a7c15 >> 32 * uint64(parts) >> 32
}

// next returns the fleet after the changes.
func (s *surveyor) next(now registry.Snapshot, changes map[registry.Key]registry.Change) *fleet {
	for key, c := range changes {
		s.set(entry{key, c.Old}, false)
		s.set(entry{key, c.New}, true)
	}
	f := newFleet()
	for i := range s.parts {
		p := &s.parts[i]
		if p.surveyed == nil {
			clear(p.publishers)
			p.surveyed = survey(p.records, func(publisher uint64) *registry.Record {
				p.publishers[publisher] = true
				return s.channel(publisher)
			}, s.serves)
		}
		f.add(p.surveyed)
	}
	first := s.parts[0].surveyed
	f.version = now.Version
	f.indexers = first.indexers
	f.choices = first.choices
	if len(f.groups) == 0 {
		f.fault(noWorkers)
	}
	return f
}

// set adds or removes a record.
func (s *surveyor) set(e entry, present bool) {
	var worker uint64
	switch {
	case e.Record == nil, e.Type == registry.Channel && e.Topic != plane.Topic:
		return
	case e.Type == registry.Channel:
		s.setChannel(e, present)
		return
	case e.Type == registry.Source:
		worker = e.Metadata.Worker.ID
	case e.Type == registry.Model:
		worker = e.InstanceID
	}
	p := &s.parts[partOf(worker, len(s.parts))]
	p.records[e.key], p.surveyed = e.Record, nil
	if !present {
		delete(p.records, e.key)
	}
}

func (s *surveyor) setChannel(e entry, present bool) {
	channels := slices.DeleteFunc(s.channels[e.InstanceID], func(other entry) bool { return other.key == e.key })
	if present {
		channels = append(channels, e)
	}
	s.channels[e.InstanceID] = channels
	if len(channels) == 0 {
		delete(s.channels, e.InstanceID)
	}
	for i := range s.parts {
		if s.parts[i].publishers[e.InstanceID] {
			s.parts[i].surveyed = nil
		}
	}
}

func (s *surveyor) channel(publisher uint64) *registry.Record {
	if len(s.channels[publisher]) == 0 {
		return nil
	}
	return slices.MinFunc(s.channels[publisher], func(a, b entry) int { return cmp.Compare(a.key.Name, b.key.Name) }).Record
}
