package dynamo

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

func environment(settings ...string) Environment {
	return func(name string) string {
		for _, s := range settings {
			if value, ok := strings.CutPrefix(s, name+"="); ok {
				return value
			}
		}
		return ""
	}
}

func TestUnsupportedSettingsNameTheirRemedy(t *testing.T) {
	for setting, remedy := range map[string]string{
		"DYN_EVENT_PLANE=nats": "set it to zmq", "DYN_ZMQ_BROKER_URL=xsub=a;xpub=b": "unset it", "DYN_ZMQ_BROKER_ENABLED=True": "unset it",
		"DYN_REQUEST_PLANE=nats": "set it to tcp", "DYN_RESPONSE_PLANE=quic": "set it to tcp", "DYN_TCP_TLS_CERT_PATH=/c": "unset DYN_TCP_TLS_*",
		"DYN_ROUTER_USE_KV_EVENTS=false": "remove --no-router-kv-events",
	} {
		if err := environment(setting).Check(); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("%s: %v", setting, err)
		}
	}
	if err := environment("DYN_EVENT_PLANE= ZMQ", "DYN_REQUEST_PLANE=tcp", "DYN_ZMQ_BROKER_ENABLED=0", "DYN_ROUTER_USE_KV_EVENTS=true").Check(); err != nil {
		t.Error(err)
	}
	for settings, want := range map[string]string{
		"DYN_DISCOVERY_BACKEND=mem": "expected etcd, kubernetes or file", "DYN_DISCOVERY_BACKEND=kubernetes": "POD_NAME and POD_UID",
		"ETCD_AUTH_CA=/ca.pem": "PEM text",
	} {
		if _, _, err := environment(settings).Backend(nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", settings, err)
		}
	}
}

func TestNamespaces(t *testing.T) {
	all := []string{"a", "a-0123abcd", "ab", "b"}
	for settings, want := range map[string][]string{
		"": all, "DYN_NAMESPACE=dynamo": all, "DYN_NAMESPACE=a": all[:2], "DYN_NAMESPACE=b DYN_NAMESPACE_PREFIX=a": all[:3],
		"DYN_NAMESPACE_PREFIX=a DYN_NAMESPACE_PREFIX_STRICT=1": all[:2],
	} {
		e := environment(strings.Fields(settings)...)
		if got := slices.DeleteFunc(slices.Clone(all), func(n string) bool { return !e.Serves(n) }); !slices.Equal(got, want) {
			t.Errorf("%q serves %q, want %q", settings, got, want)
		}
	}
}

func card(component string, worker uint64) *registry.Record {
	r := &registry.Record{Type: registry.Model, Namespace: "ns", Component: component, Endpoint: "generate", InstanceID: worker}
	r.Card.Name, r.Card.BlockSize, r.Card.Runtime.FirstRank, r.Card.Runtime.Ranks = "m", 16, 2, 2
	return r
}

// rank returns a source and its channel.
func rank(component string, worker uint64, rank uint32, publisher uint64) []*registry.Record {
	source := &registry.Record{Type: registry.Source, Topic: "kv-events", Publisher: publisher}
	source.Scope.Endpoint = registry.EndpointID{Namespace: "ns", Component: component, Name: "generate"}
	source.Metadata.Worker.ID, source.Metadata.Worker.Rank = worker, rank
	return []*registry.Record{source, {Type: registry.Channel, Topic: "kv-events", InstanceID: publisher, Transport: registry.Transport{Kind: "Zmq"}}}
}

func TestSurvey(t *testing.T) {
	type records = []*registry.Record
	moved, decode, nats := card("a", 1), card("decode", 2), rank("a", 1, 2, 10)
	moved.Card.Runtime.EventScope = &registry.EndpointID{Namespace: "ns", Component: "state", Name: "generate"}
	eagle := card("a", 1)
	eagle.Card.Runtime.Data.Speculation = "eagle3"
	declaring := func(runtime string) *registry.Record {
		r := card("a", 1)
		r.Card.Runtime.Data.Speculation = "eagle3"
		if err := json.Unmarshal([]byte(`{"runtime_config":`+runtime+`}`), &r.Card); err != nil {
			t.Fatal(err)
		}
		return r
	}
	decode.Card.WorkerType, nats[1].Transport.Kind = "decode", "Nats"
	for name, c := range map[string]struct {
		records      records
		ranks, fault string
	}{
		"ranks in and outside the card": {slices.Concat(records{card("a", 1), decode}, rank("a", 1, 1, 10), rank("a", 1, 3, 11), rank("a", 1, 4, 12)), "[1:3:11]", ""},
		"a source without a card":       {rank("a", 1, 2, 10), "[]", "has no workers"},
		"sources in another scope":      {slices.Concat(records{moved}, rank("a", 1, 2, 10), rank("state", 1, 2, 11)), "[1:2:11]", ""},
		"two components in one process": {slices.Concat(records{card("a", 1), card("b", 1)}, rank("a", 1, 2, 10), rank("b", 1, 2, 11)), "[1/ns/b/m:2:11 1:2:10]", ""},
		"two runs of a rank":            {slices.Concat(records{card("a", 1)}, rank("a", 1, 2, 10), rank("a", 1, 2, 11)), "[]", "two event sources"},
		"a release before 1.4":          {records{card("a", 1), rank("a", 1, 2, 10)[1]}, "[]", "1.4 or later"},
		"EAGLE":                         {append(rank("a", 1, 2, 10), eagle), "[1:2:10]", "one block too high"},
		"a look-ahead of one token":     {append(rank("a", 1, 2, 10), declaring(`{"enable_eagle":true}`)), "[1:2:10]", ""},
		"a look-ahead of three":         {append(rank("a", 1, 2, 10), declaring(`{"enable_eagle":false,"kv_hash_lookahead_tokens":3}`)), "[1:2:10]", ""},
		"NATS":                          {append(nats, card("a", 1)), "[]", "DYN_EVENT_PLANE=zmq"},
		"an indexer without events":     {records{decode, {Type: registry.Endpoint, Endpoint: recordEndpoint}}, "[]", "--no-router-kv-events"},
	} {
		changes := map[registry.Key]registry.Change{}
		for i, r := range c.records {
			changes[registry.Key{Name: fmt.Sprint(i)}] = registry.Change{New: r}
		}
		f := newSurveyor(surveyParts, environment().Serves).next(registry.Snapshot{}, changes)
		fault := f.unsupported + f.inexact + f.indexers["/"].conflict
		var ranks []string
		for _, r := range f.allRanks {
			ranks = append(ranks, fmt.Sprintf("%s:%d:%d", r.Instance, r.Rank, r.DynamoPublisher))
			if r.UntrackedGroups != (name == "EAGLE") {
				t.Errorf("%s: untracked_groups is %v", name, r.UntrackedGroups)
			}
		}
		if slices.Sort(ranks); fmt.Sprint(ranks) != c.ranks || !strings.Contains(fault, c.fault) || (c.fault == "") != (fault == "") {
			t.Errorf("%s: ranks %v, fault %q", name, ranks, fault)
		}
	}
}

// A query server whose watch lags must not remove what another has just registered.
func TestUnknownRankIsRemovedOnlyAfterANewerList(t *testing.T) {
	key, registration := rankKey{instance: "1"}, client.Registration{Instance: "1", Group: "a/b"}
	registration.DynamoPublisher = 10
	with, without, before := &fleet{ranks: []*rankSet{{key: registration}}}, &fleet{groups: map[string]component{"a-0123abcd/b": {}}}, time.Now().Add(-time.Second)
	other := &fleet{groups: map[string]component{"a-eu/b": {}}}
	for name, rounds := range map[string][]struct {
		fleet  *fleet
		listed time.Time
	}{
		"never seen":         {{without, before}, {without, before}, {without, time.Now().Add(time.Hour)}},
		"no workers":         {{&fleet{}, before}, {&fleet{}, time.Now().Add(time.Hour)}, {without, before}, {without, time.Now().Add(time.Hour)}},
		"another deployment": {{other, before}, {other, time.Now().Add(time.Hour)}, {without, before}, {without, time.Now().Add(time.Hour)}},
		"seen and gone":      {{without, before}, {with, before}, {without, before}},
	} {
		r := registrar{QueryServer: &QueryServer{table: registry.NewTable()}, have: map[rankKey]registered{key: {Registration: registration, broken: true}}}
		for i, round := range rounds {
			if removed, last := len(r.outdated(round.fleet, round.listed)) > 0, i == len(rounds)-1; removed != last {
				t.Errorf("%s, round %d: removed is %v", name, i, removed)
			}
		}
	}
}

func TestHealthFollowsTheEvidence(t *testing.T) {
	// A response, the refusal of a model, the end of a connection, a port that was never open, and any other failure.
	ping := map[rune]health{'+': healthy, 'm': broken, 'x': dead, 'c': suspect, 'u': unverified}
	for want, histories := range map[health]string{
		healthy:    "+ +u+u+ cc+ +xx+ m+",
		unverified: "+u c uuuu ccu",
		suspect:    "+uu cc",
		broken:     "m +m",
		dead:       "x +x +uux",
		gone:       strings.Repeat("x", gonePings),
	} {
		for pings := range strings.FieldsSeq(histories) {
			var p peer
			for _, result := range pings {
				p = p.observe(ping[result], nil)
			}
			if p.health() != want {
				t.Errorf("%s: got health %d, want %d", pings, p.health(), want)
			}
		}
	}
}

func TestSettingsThatDynamoAccepts(t *testing.T) {
	for value, want := range map[string]int64{"60s": 30, "0": 30, "": 30, "60": 60} {
		if cfg, err := environment("ETCD_LEASE_TTL=" + value).etcd(); err != nil || cfg.LeaseTTL != want {
			t.Errorf("ETCD_LEASE_TTL=%s: %d, %v", value, cfg.LeaseTTL, err)
		}
	}
	l, at, err := environment("DYN_TCP_RPC_HOST=127.0.0.1 ", "DYN_TCP_RPC_PORT=0\r").Listen()
	if err != nil || !at.Addr().IsLoopback() {
		t.Fatal(at, err)
	}
	l.Close()
}

func TestOnlyAFewStragglersAreLeftBehind(t *testing.T) {
	for _, c := range []struct {
		active   []int // of 100 ranks, every 20 s
		complete bool
	}{{[]int{100}, true}, {[]int{100, 0}, true}, {[]int{95, 95, 95}, true}, {[]int{95, 96, 97, 97}, false}, {[]int{80, 80, 80, 80}, false}} {
		var l load
		for i, active := range c.active {
			l = l.next(active, 100, time.Unix(20*int64(i), 0))
		}
		if l.complete != c.complete {
			t.Errorf("%v: complete is %v", c.active, l.complete)
		}
	}
}

func TestSampleHasOnlyCachedPrompts(t *testing.T) {
	store := func(parent uint64, hashes ...uint64) event.Event {
		return event.Event{Kind: event.Stored, HasParent: parent != 0, Parent: parent, Hashes: hashes, Locals: &hashes}
	}
	c := cache{}
	c.apply([]event.Event{store(1, 4), store(0, 1, 2, 3), store(9, 5), store(0, 6), store(7, 8, 7), {Kind: event.Removed, Hashes: []uint64{3, 6}}})
	got := c.prompts()
	if slices.SortFunc(got, slices.Compare); fmt.Sprint(got) != "[[1 2] [1 4]]" {
		t.Error(got)
	}
}

// The first list can arrive between a survey and the end of its step.
func TestUnreadyUntilTheListIsSurveyed(t *testing.T) {
	root := t.TempDir()
	if err := mockdynamo.Write(root, mockdynamo.Listing{Namespace: "ns"}.Records()); err != nil {
		t.Fatal(err)
	}
	a := announcer{QueryServer: New(Config{Serves: environment().Serves}, registry.NewFiles(root), slog.New(slog.DiscardHandler))}
	go a.table.Follow(t.Context(), a.backend)
	for began := time.Now(); a.table.Snapshot().Listed.IsZero(); time.Sleep(time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal(a.table.Snapshot().Err)
		}
	}
	if a.publish(nil); a.status.Load().unready == "" {
		t.Error("it is ready, but not announced")
	}
}

func TestNoSwitchByAUserWhoCannotReturnTheFile(t *testing.T) {
	ownedBy := func(uid int) []entry {
		return []entry{{Record: new(registry.Record).LeadingTo(registry.Target{Owner: registry.OwnerOf(uid)}, registry.Note{})}}
	}
	const root, dynamos, other = 0, 1000, 1001
	for _, c := range []struct {
		switcher, server int
		back, refused    bool
	}{{root, dynamos, false, false}, {dynamos, root, false, false}, {other, root, false, true}, {root, other, false, true}, {root, other, true, false}, {other, root, true, true}} {
		if err := (indexers{servers: ownedBy(c.server)}).checkOwners(ownedBy(dynamos), c.switcher, c.back); (err != nil) != c.refused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
