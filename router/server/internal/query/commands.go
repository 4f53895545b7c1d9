package query

import (
	"slices"
	"strings"
	"time"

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

// Drain validates a DrainBody. A period begins now.
func (q *Request) Drain(now time.Time) (catalog.Drain, error) {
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
	if q.has(fOver) {
		if d.By != catalog.ByOperator {
			return d, invalid("over_seconds", "only an operator's drain can be gradual: omit over_seconds or by")
		}
		d.Period.Start = now.UnixMilli()
		d.Period.End = now.Add(time.Duration(q.overSeconds) * time.Second).UnixMilli()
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
		{"pool_standbys", q.standbys}, {"pull_address", q.pullAddress}, {"by", q.by},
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

// Registration validates a RegisterBody. It applies every check that does not depend on a cluster.
func (q *Request) Registration() (reg catalog.Registration, err error) {
	required := []field{fInstance, fEndpoint, fModelName, fBlockSize}
	if q.Dialect.Mooncake() {
		required = []field{fEndpoint, fType, fModelname, fInstance, fBlockSize, fRank}
	}
	if err := q.require(required...); err != nil {
		return reg, err
	}
	if err := catalog.CheckEndpoint(q.endpoint); err != nil {
		return reg, err
	}
	if q.has(fReplay) && q.replay != "" {
		if err := catalog.CheckEndpoint(q.replay); err != nil {
			return reg, invalid("replay_endpoint", "invalid replay endpoint `%s`: %v", q.replay, err)
		}
	}
	if err := q.checkRegistration(); err != nil {
		return reg, err
	}
	reg = q.registration()
	return reg, checkNames(&reg)
}

// engineTypes are the publishers that Mooncake's clients may name, in lower case. The
// decoder does not depend on it.
var engineTypes = []string{"vllm", "sglang", "mooncake", "tensorrt-llm", "trtllm"}

// MaxName bounds each string of a registration, in bytes. Every node stores these strings in its Raft log and
// shows them in lists and metric labels. The longest real model names are paths of a few hundred bytes.
const MaxName = 4096

// checkNames rejects strings that are longer than MaxName.
func checkNames(r *catalog.Registration) error {
	for _, x := range []struct{ field, text string }{
		{"instance_id", r.Worker}, {"model_name", r.Group.Model}, {"routing_group", r.Group.RoutingGroup}, {"endpoint", r.Endpoint},
		{"replay_endpoint", r.ReplayEndpoint}, {"topic", r.Topic}, {"lora_name", r.Lora}, {"salt", r.Salt}, {"type", r.EngineType},
		{"serving_url", r.ServingURL}, {"hash_profile.python_hash_seed", r.HashSeed},
		{"hash_profile.strategy", r.HashStrategy}, {"hash_profile.algorithm", r.HashAlgorithm},
		{"dynamo_recovery_path", r.DynamoRecoveryPath},
		{"pool", r.Pool}, {"pool_url", r.PoolURL}, {"pool_model", r.PoolModel},
		{"pool_standbys", r.PoolStandbys}, {"model_path", r.ModelPath}, {"unindexed_reason", r.UnindexedReason},
		{"unset", r.Unset},
		{"maintainers", r.Maintainers},
		{"pull_address", r.PullAddress},
	} {
		if len(x.text) > MaxName {
			return invalid(x.field, "%s has %d bytes, at most %d", x.field, len(x.text), MaxName)
		}
	}
	return nil
}

// checkRegistration rejects invalid or unsupported values, which would otherwise lose data silently.
func (q *Request) checkRegistration() error {
	if q.blockSize == 0 {
		return errZeroBlockSize
	}
	if q.servingURL != "" {
		if _, err := api.ParseServingURL(q.servingURL); err != nil {
			return invalid("serving_url", "%v", err)
		}
	}
	if _, _, err := api.ParsePullAddress(q.pullAddress); err != nil {
		return invalid("pull_address", "%v", err)
	}
	if q.poolURL != "" {
		// Even an empty query or fragment would swallow the path that a node appends.
		if _, err := api.ParseServingURL(q.poolURL); err != nil || strings.ContainsAny(q.poolURL, "?#") {
			return invalid("pool_url", "invalid pool_url: expected the master's HTTP address without credentials or a query, such as http://host:9003")
		}
	}
	if !q.Dialect.Mooncake() {
		return nil
	}
	if !slices.ContainsFunc(engineTypes, func(t string) bool { return strings.EqualFold(t, q.engineType) }) {
		return unsupported("type", "unsupported type %+q: want vLLM, SGLang, Mooncake or TensorRT-LLM", q.engineType)
	}
	if q.has(fCacheGroup) && q.cacheGroup != 0 {
		return unsupported("cache_group", "unsupported cache_group %d: want 0", q.cacheGroup)
	}
	return q.profile.check()
}

// registration converts the request for the catalog. The LoRA name and salt are the namespace of events that
// carry none. A Dynamo client's additional salt is ignored: it has no effect in Dynamo, and here it would put
// the blocks in another namespace. cache_salt applies in every dialect, because Dynamo's clients never send it.
func (q *Request) registration() catalog.Registration {
	reg := catalog.Registration{
		Worker:             q.Instance,
		Rank:               q.rank,
		Group:              q.Group(),
		BlockSize:          q.blockSize,
		Endpoint:           q.endpoint,
		ReplayEndpoint:     q.replay,
		Topic:              q.topic,
		Lora:               q.lora,
		EngineType:         q.engineType,
		CountCopies:        q.countCopies,
		ServingURL:         q.servingURL,
		PullAddress:        q.pullAddress,
		NoFullReports:      q.noReports,
		DynamoPublisher:    q.dynamoPublisher,
		DynamoRecoveryPath: q.dynamoRecoveryPath,
		Pool:               q.pool,
		PoolURL:            q.poolURL,
		PoolModel:          q.poolModel,
		PoolParts:          q.poolParts,
		PoolStandbys:       q.standbys,
		ModelPath:          q.modelPath,
		Unset:              q.unsetFields,
		UntrackedGroups:    q.untrackedGroups,
		Capacity:           q.capacity,
		UnindexedReason:    q.unindexedReason,
		Maintainers:        q.maintainers,
	}
	if reg.EngineType == "" && reg.DescribesPool() {
		reg.EngineType = catalog.PoolType
	}
	if q.profile != nil {
		q.profile.store(&reg)
	}
	if q.Dialect.Mooncake() {
		reg.Salt = q.salts[0]
		if q.has(fAdditionalsalt) {
			reg.Salt = q.salts[1]
		}
	}
	if q.has(fCacheSalt) {
		reg.Salt = q.cacheSalt
	}
	return reg
}
