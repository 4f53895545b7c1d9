package dynamo

// Dynamo's indexer writes its record once. Before a switch takes that record, it stores a copy, the fallback. The last
// query server to stop, or the switch command, restores the record from it.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
)

// displaced returns the indexers of Dynamo that have lost a record to a query server, and may still run. Release 0.7
// stored no fallbacks, so the origins of the records count too.
func (x indexers) displaced() []entry {
	all := slices.Clone(x.fallbacks)
	for _, e := range x.records {
		if e.Note.Origin.TCP != "" {
			all = append(all, entry{Record: e.LeadingTo(e.Note.Origin, registry.Note{})})
		}
	}
	return filter(distinct(all), x.keepsAddress)
}

// keepsAddress reports whether no other indexer has taken the port of one of Dynamo's.
func (x indexers) keepsAddress(e entry) bool {
	return !slices.ContainsFunc(slices.Concat(x.servers, x.records), func(other entry) bool {
		return other.address() == e.address() && !other.sameTarget(e)
	})
}

// unrestored returns the fallbacks whose record is missing, or leads to a query server.
func (x indexers) unrestored() []entry {
	theirs := filter(x.records, entry.theirs)
	return filter(x.fallbacks, func(e entry) bool {
		key, _ := e.Restored(e.key, registry.Note{})
		return named(theirs, key) == nil && x.keepsAddress(e)
	})
}

// original reports whether a record leads to the indexer of Dynamo that created it. That indexer keeps only this
// file from expiring.
func (e entry) original() bool {
	return strings.HasPrefix(e.Transport.TCP, fmt.Sprintf("%s/%x/", e.address(), e.InstanceID))
}

// storeFallbacks stores one for each indexer of Dynamo that has a record.
func storeFallbacks(ctx context.Context, backend registry.Backend, x indexers) (err error) {
	theirs := filter(x.records, entry.theirs)
	for _, e := range distinct(slices.Concat(filter(theirs, entry.original), theirs)) {
		if !slices.ContainsFunc(x.fallbacks, e.sameTarget) {
			key, fallback := registry.NewFallback(e.key, e.Record)
			err = cmp.Or(err, backend.Replace(ctx, key, named(x.fallbacks, key), fallback))
		}
	}
	return err
}

func restore(ctx context.Context, backend registry.Backend, x indexers, fallbacks []entry, note registry.Note) (err error) {
	for _, e := range fallbacks {
		key, record := e.Restored(e.key, note)
		err = cmp.Or(err, backend.Replace(ctx, key, named(x.records, key), record))
	}
	return err
}

func storeChoice(ctx context.Context, backend registry.Backend, fleet *fleet, group string, side registry.Side) error {
	deployment := deploymentOf(group)
	key, choice := registry.NewChoice(deployment, side)
	return backend.Replace(ctx, key, fleet.choices[deployment], choice)
}

func removeAll(ctx context.Context, backend registry.Backend, entries []entry) (err error) {
	for _, e := range entries {
		err = cmp.Or(err, backend.Replace(ctx, e.key, e.Record, nil))
	}
	return err
}

// returnTraffic restores the records of Dynamo's indexers, if this query server stops and no other can follow it.
func (a *announcer) returnTraffic(ctx context.Context, fleet *fleet, alive func(entry) bool) (err error) {
	if a.stopped.IsZero() {
		return nil
	}
	for group, s := range a.groups {
		x := fleet.indexers[group]
		canFollow := func(server entry) bool {
			reachable := a.backend.Moves() || len(x.heldBy(server.InstanceID)) > 0 // a pod must be ready
			return server.InstanceID != a.id && reachable && alive(server)
		}
		fallbacks := x.unrestored()
		if len(fallbacks) == 0 || s.conflict != "" || slices.ContainsFunc(x.serversIn(registry.Loaded), canFollow) {
			continue
		}
		err = cmp.Or(err, restore(ctx, a.backend, x, filter(fallbacks, alive), registry.Note{Spare: true}))
	}
	return err
}

// reclaimTraffic reverses returnTraffic where records cannot move, once the frontends see this query server.
func (a *announcer) reclaimTraffic(ctx context.Context, s *standing, x indexers) error {
	serves := s.state == registry.Loaded && s.announced && len(x.heldBy(a.id)) > 0
	if !serves || s.choice != registry.KVCluster {
		return nil
	}
	return removeAll(ctx, a.backend, filter(x.records, func(e entry) bool { return slices.ContainsFunc(x.fallbacks, e.sameTarget) }))
}
