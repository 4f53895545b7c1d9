package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"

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
