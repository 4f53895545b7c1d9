package dynamo

import (
	"context"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	// surveyEvery is short, because the requests for a new component fail until it is announced.
	surveyEvery  = 50 * time.Millisecond
	refreshEvery = time.Second
	writeTimeout = 3 * time.Second
	// keepGroups is how long a component without workers stays announced, so that their return fails no request.
	keepGroups = 10 * time.Minute
)

// pathPrefix begins the path of kvcluster's records, and the routing group follows it. A request names its
// component only by that path.
const pathPrefix = "kvcluster/"

// announce keeps the fleet and the records current until ctx ends, and then withdraws the records. It reports
// whether there were any.
func (f *FrontEnd) announce(ctx context.Context) bool {
	lastSeen := map[string]time.Time{} // by routing group
	var refreshed time.Time
	every(ctx, surveyEvery, func() {
		s, now := f.table.Snapshot(), time.Now()
		if s.Version != f.fleet.Load().version {
			f.fleet.Store(survey(s, f.cfg.Serves))
		} else if now.Sub(refreshed) < refreshEvery {
			return
		}
		refreshed = now
		fleet := f.fleet.Load()
		f.faults.set(faultDiscovery, s.Err, "cannot read Dynamo's discovery, so workers stay as registered; check DYN_DISCOVERY_BACKEND and its settings")
		f.faults.setText(faultRecords, fleet.unsupported)
		for group := range fleet.groups {
			if lastSeen[group].IsZero() {
				f.log.Info("serving a Dynamo component", "routing_group", group)
			}
			lastSeen[group] = now
		}
		var records []*registry.Record
		for group, seen := range lastSeen {
			if now.Sub(seen) > keepGroups {
				delete(lastSeen, group)
			} else {
				records = append(records, f.record(group))
			}
		}
		err := f.write(ctx, records)
		f.faults.set(faultAnnounce, err, "cannot announce the indexer; check the permission to write to Dynamo's discovery")
		if err == nil && s.Err == nil {
			f.ready.Store(true)
		}
	})
	f.ready.Store(false)
	if err := f.write(ctx, nil); err != nil && len(lastSeen) > 0 {
		f.log.Error("cannot withdraw the records; requests fail until another front end removes them or they expire", "error", err)
	}
	return len(lastSeen) > 0
}

// write outlives ctx, so that no announcement takes effect after the withdrawal.
func (f *FrontEnd) write(ctx context.Context, records []*registry.Record) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	return f.backend.Announce(ctx, f.table, records)
}

func (f *FrontEnd) record(group string) *registry.Record {
	namespace, component, _ := strings.Cut(group, "/")
	return &registry.Record{
		Type: registry.Endpoint, Namespace: namespace, Component: component, Endpoint: plane.QueryEndpoint, InstanceID: f.id,
		Transport: registry.Transport{TCP: f.cfg.Address.String() + "/" + pathPrefix + group}, Codec: "msgpack",
	}
}
