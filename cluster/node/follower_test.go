package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// crashingCatalog commits no entry after the index crashAt.
type crashingCatalog struct {
	*catalog.Catalog
	index, crashAt uint64
}

func (c *crashingCatalog) commit(apply func() error) error {
	if c.index == c.crashAt {
		return errors.New("crashed")
	}
	c.index++
	return apply()
}

func (c *crashingCatalog) Register(_ context.Context, r catalog.Registration) error {
	return c.commit(func() error { return c.Catalog.Register(c.index, r) })
}

func (c *crashingCatalog) Replace(_ context.Context, r catalog.Registration, incarnation uint64) error {
	return c.commit(func() error {
		_, err := c.Catalog.Replace(c.index, r, incarnation)
		return err
	})
}

func (c *crashingCatalog) Unregister(_ context.Context, u catalog.Unregistration) error {
	return c.commit(func() error {
		_, err := c.Catalog.Unregister(c.index, u)
		return err
	})
}

func (c *crashingCatalog) DrainWorker(_ context.Context, d catalog.Drain) error {
	return c.commit(func() error { return c.Catalog.Drain(c.index, d) })
}

func TestCrashWhileFollowingAnotherModelLosesNoSettingOrDrain(t *testing.T) {
	old := catalog.Registration{
		Worker:      "e",
		Group:       catalog.GroupKey{Model: "old"},
		BlockSize:   4,
		Endpoint:    "tcp://e:1",
		CountCopies: true,
		ServingURL:  "http://e",
		Maintainers: catalog.OperatorMaintainer + ",engine:model=old",
	}
	now := engineapi.Description{Model: "new", BlockSize: 8, Sources: []engineapi.Source{{Endpoint: "tcp://e:1"}, {Rank: 1, Endpoint: "tcp://e:2"}}}
	for entries := range uint64(8) {
		c := &crashingCatalog{Catalog: catalog.New(), crashAt: 2 + entries}
		if err := errors.Join(c.Register(t.Context(), old), c.DrainWorker(t.Context(), catalog.Drain{Worker: "e", By: catalog.ByOperator})); err != nil {
			t.Fatal(err)
		}
		f := &follower{cluster: c, log: slog.New(slog.DiscardHandler)}
		_ = f.follow(t.Context(), c.View().Workers()[0], now) // fails if the crash comes first
		c.crashAt = 0
		for range 2 { // the checks of the worker and of its stand-in
			for _, w := range c.View().Workers() {
				if err := f.follow(t.Context(), w, now); err != nil {
					t.Errorf("after a crash after %d entries: %v", entries, err)
				}
			}
		}
		all := c.View().Workers()
		if len(all) != 1 || all[0].Drainers != catalog.ByOperator || !slices.Equal(registeredRanks(all[0]), followedRanks(old, now)) {
			t.Errorf("a crash after %d entries leaves %+v", entries, all)
		}
	}
}

// A node of release 1.2 takes a stand-in for a worker whose event ports have moved, and gives it the engine's.
func TestStandInWithTheEnginesEndpointGivesWayToItsWorker(t *testing.T) {
	worker := catalog.Registration{
		Worker:      "e",
		Group:       catalog.GroupKey{Model: "m", RoutingGroup: "default"},
		BlockSize:   8,
		Endpoint:    "tcp://e:1",
		ServingURL:  "http://e",
		Maintainers: catalog.OperatorMaintainer + ",engine:model=m",
	}
	standIn := standInFor(worker, "")
	standIn.Endpoint = worker.Endpoint
	c := &crashingCatalog{Catalog: catalog.New(), index: 1}
	if err := c.Register(t.Context(), standIn); err != nil {
		t.Fatal(err)
	}
	f := &follower{cluster: c, log: slog.New(slog.DiscardHandler)}
	now := engineapi.Description{Model: "m", BlockSize: 8, Sources: []engineapi.Source{{Endpoint: worker.Endpoint}}}
	err := f.follow(t.Context(), c.View().Workers()[0], now)
	if all := c.View().Workers(); err != nil || len(all) != 1 || all[0].Ranks[0].Registration != worker {
		t.Errorf("got %+v, %v", all, err)
	}
}

// A node has no API key, so it sees only the one name in a vLLM's metrics.
func TestKeyedEngineIsRenamedOnlyForAnotherModel(t *testing.T) {
	const snapshot = "/hf/hub/models--org--m/snapshots/1d4bf0f2" // the name in the metrics under HF_HUB_OFFLINE
	for name, c := range map[string]struct {
		listed                  []string // at the registration
		chosen, inMetrics, want string
	}{
		"offline":                  {[]string{"org/m"}, "", snapshot, "org/m"},
		"offline, with an alias":   {[]string{"org/m"}, "prod", snapshot, "prod"},
		"offline, another model":   {[]string{"org/old"}, "", snapshot, "org/m"},
		"started with a snapshot":  {[]string{snapshot}, "", snapshot, snapshot},
		"a second name":            {[]string{"v1", "prod"}, "prod", "v1", "prod"},
		"a second name, new first": {[]string{"v1", "prod"}, "prod", "v2", "prod"},
	} {
		engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/kv_event_sources":
				fmt.Fprint(w, `{"0":{"endpoint":"tcp://*:1"}}`)
			case "/metrics":
				fmt.Fprintf(w, "vllm:num_requests_running{engine=\"0\",model_name=%q} 0.0\n", c.inMetrics)
			default:
				w.WriteHeader(http.StatusUnauthorized)
			}
		}))
		defer engine.Close()
		then := engineapi.Description{Model: c.listed[0], OtherNames: c.listed[1:], BlockSize: 4}
		byOperator := client.Registration{Registration: api.Registration{Maintainers: catalog.OperatorMaintainer}}
		applied := then.Apply(byOperator, engineapi.Choices{Model: c.chosen})
		r := catalog.Registration{Group: catalog.GroupKey{Model: applied.Model}, BlockSize: 4, ServingURL: engine.URL, Maintainers: applied.Maintainers}
		d, err := (&follower{transport: engine.Client().Transport}).describe(t.Context(), r)
		if err != nil {
			t.Fatal(err)
		}
		got := followedRanks(r, d)[0]
		if got.Group.Model != c.want {
			t.Errorf("%s: the model is %q, want %q", name, got.Group.Model, c.want)
		}
		if c.want == applied.Model && got.Maintainers != r.Maintainers { // a router with the key would change it back
			t.Errorf("%s: the record changes from %q to %q", name, r.Maintainers, got.Maintainers)
		}
	}
}

func TestCrashWhileFollowingPortsLosesNoRank(t *testing.T) {
	ranksAt := func(ports []int) (ranks []catalog.Registration) {
		for rank, port := range ports {
			ranks = append(ranks, catalog.Registration{
				Worker:      "e",
				Group:       catalog.GroupKey{Model: "m"},
				BlockSize:   4,
				Rank:        uint32(rank),
				Endpoint:    fmt.Sprint("tcp://e:", port),
				ServingURL:  "http://e",
				Maintainers: catalog.OperatorMaintainer,
			})
		}
		return ranks
	}
	for _, ports := range [][2][]int{
		{{1}, {2}},
		{{1, 2, 3}, {2, 3, 4}},
		{{2, 3, 4}, {1, 2, 3}},
		{{1, 2, 3}, {3}},
		{{2}, {1, 2, 3}},
	} {
		before, after := ranksAt(ports[0]), ranksAt(ports[1])
		for entries := range 8 {
			c := &crashingCatalog{Catalog: catalog.New(), crashAt: uint64(len(before) + entries)}
			for _, r := range before {
				if err := c.Register(t.Context(), r); err != nil {
					t.Fatal(err)
				}
			}
			_ = changeRanks(t.Context(), c, "e", after) // fails if the crash comes first
			if w, _ := c.View().Worker("e"); len(w.Ranks) < min(len(before), len(after)) {
				t.Fatalf("ports %v: a crash after %d entries leaves %+v", ports, entries, w.Ranks)
			}
			c.crashAt = 0
			err := changeRanks(t.Context(), c, "e", after)
			if w, _ := c.View().Worker("e"); err != nil || !slices.Equal(registeredRanks(w), after) {
				t.Errorf("ports %v: after a crash after %d entries, the next check leaves %+v: %v", ports, entries, w.Ranks, err)
			}
		}
	}
}
