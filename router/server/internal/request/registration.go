package request

import (
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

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
