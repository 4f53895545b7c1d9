package request

import (
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Unregistration validates an UnregisterBody. In Mooncake's dialects the model may be left out: see NamesModel.
func (q *Request) Unregistration() (catalog.Unregistration, error) {
	if !q.Dialect.Mooncake() && !q.NamesModel() && q.present&fieldsOf(fType, fLora, fBlockSize) != 0 {
		q.Dialect = MooncakeJSON // fields that only Mooncake's clients send
	}
	u := catalog.Unregistration{Worker: q.Instance, Model: q.Model()}
	if q.has(fRoutingGroup) || q.Dialect.Mooncake() {
		u.Group = new(q.Group().RoutingGroup)
	}
	if q.has(fRank) {
		u.Rank = new(q.rank)
	}
	if err := q.require(fInstance); err != nil {
		return u, err
	}
	names := catalog.Registration{Worker: q.Instance, Group: catalog.GroupKey{Model: u.Model, RoutingGroup: q.routingGroup}}
	if err := checkNames(&names); err != nil || q.Dialect.Mooncake() {
		return u, err
	}
	return u, q.require(fModelName)
}

// NamesModel reports whether the request has one of the model fields.
func (q *Request) NamesModel() bool { return q.present&modelFields != 0 }

// Drain validates a DrainBody.
func (q *Request) Drain() (catalog.Drain, error) {
	d := catalog.Drain{Worker: q.Instance, By: catalog.ByOperator}
	if err := q.require(fInstance); err != nil {
		return d, err
	}
	if err := checkNames(&catalog.Registration{Worker: q.Instance}); err != nil {
		return d, err
	}
	switch q.by {
	case "", api.ByOperator:
	case api.ByDiscovery:
		d.By = catalog.ByDiscovery
	default:
		return d, invalid("by", "invalid by %.80q: expected %s or %s", q.by, api.ByOperator, api.ByDiscovery)
	}
	return d, nil
}

// Listener validates a ListenerBody.
func (q *Request) Listener() (instance string, rank uint32, err error) {
	return q.Instance, q.rank, q.require(fInstance)
}

// PeerURL validates a PeerBody.
func (q *Request) PeerURL() (string, error) { return q.url, q.require(fURL) }

// AppendWorker appends the fields that decide where requests go, as log attributes.
func (q *Request) AppendWorker(args []any) []any {
	for _, f := range []struct{ key, text string }{
		{"instance", q.Instance}, {"model", q.Model()}, {"group", q.routingGroup}, {"tenant", q.tenant},
		{"endpoint", q.endpoint}, {"replay_endpoint", q.replay}, {"serving_url", q.servingURL}, {"pool_url", q.poolURL},
		{"pool_standbys", q.standbys}, {"by", q.by},
	} {
		if f.text != "" {
			args = append(args, f.key, f.text[:min(len(f.text), MaxName)])
		}
	}
	if q.has(fRank) {
		args = append(args, "rank", q.rank)
	}
	return args
}
