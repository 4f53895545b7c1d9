package router

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// register serves POST /register in all dialects. It validates in the same order as Dynamo: the body's shape,
// the endpoints, then conflicts with existing registrations.
func (c *call) register() error {
	q, err := c.parse(registerBody, true)
	if err != nil {
		return err
	}
	c.warnIgnoredFields(registerBody)
	reg, err := q.validRegistration()
	if err != nil {
		return err
	}
	if q.dialect == mooncakeC {
		if err := c.router.checkService(q); err != nil {
			return err
		}
	}
	if err := c.router.cfg.Access.Engines.check(&reg); err != nil {
		return err
	}
	if err := c.router.cluster.Register(c.r.Context(), reg); err != nil && !(q.dialect.mooncake() && c.router.repeats(reg, err)) {
		return err
	}
	if !q.dialect.mooncake() {
		return c.ok(http.StatusCreated)
	}
	return c.reply(http.StatusOK, map[string]any{"status": "registered successfully", "instance_id": q.instance})
}

// ParseRegistration reads a JSON body of POST /register. It applies every check that does not
// depend on a cluster's state or configuration.
func ParseRegistration(body []byte) (catalog.Registration, error) {
	q := &request{}
	if err := registerBody.parse(wire.NewJSON(body), q); err != nil {
		return catalog.Registration{}, err
	}
	if err := q.resolve(); err != nil {
		return catalog.Registration{}, err
	}
	return q.validRegistration()
}

func (q *request) validRegistration() (reg catalog.Registration, err error) {
	required := []field{fInstance, fEndpoint, fModelName, fBlockSize}
	if q.dialect.mooncake() {
		required = []field{fEndpoint, fType, fModelname, fInstance, fBlockSize, fRank}
	}
	if err := q.requireRegistration(required); err != nil {
		return reg, err
	}
	if err := catalog.CheckEndpoint(q.endpoint); err != nil {
		return reg, err
	}
	if q.has(fReplay) && q.replay != "" {
		if err := catalog.CheckEndpoint(q.replay); err != nil {
			return reg, &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("invalid replay endpoint `%s`: %v", q.replay, err), field: "replay_endpoint"}
		}
	}
	if err := q.checkRegistration(); err != nil {
		return reg, err
	}
	reg = q.registration()
	return reg, checkNames(&reg)
}

// repeats reports whether a registration failed only because an identical one exists.
// Mooncake's clients register their workers at every start and expect success.
func (r *Router) repeats(reg catalog.Registration, err error) bool {
	w, _ := r.cluster.View().Worker(reg.Instance)
	return errors.Is(err, catalog.ErrConflict) && slices.ContainsFunc(w.Ranks, func(have catalog.Rank) bool { return have.Registration == reg })
}

// requireRegistration is like require, but accepts any of the fields that name the model.
func (q *request) requireRegistration(fs []field) error {
	for _, f := range fs {
		if f <= fModel && q.present&modelFields != 0 {
			continue
		}
		if err := q.require(f); err != nil {
			return err
		}
	}
	return nil
}

// engineTypes are the publishers that Mooncake's clients may name, in lower case. The
// decoder does not depend on it.
var engineTypes = []string{"vllm", "sglang", "mooncake", "tensorrt-llm", "trtllm"}

// maxName bounds each string of a registration, in bytes. Every node stores these strings in its Raft log and
// shows them in lists and metric labels. The longest real model names are paths of a few hundred bytes.
const maxName = 4096

// checkNames rejects strings that are longer than maxName.
func checkNames(r *catalog.Registration) error {
	for _, x := range []struct{ field, text string }{
		{"instance_id", r.Instance}, {"model_name", r.Group.Model}, {"routing_group", r.Group.RoutingGroup}, {"endpoint", r.Endpoint},
		{"replay_endpoint", r.ReplayEndpoint}, {"topic", r.Topic}, {"lora_name", r.Lora}, {"salt", r.Salt}, {"type", r.EngineType},
		{"serving_url", r.ServingURL}, {"hash_profile.python_hash_seed", r.HashSeed},
		{"hash_profile.strategy", r.HashStrategy}, {"hash_profile.algorithm", r.HashAlgorithm},
		{"dynamo_recovery_path", r.DynamoRecoveryPath},
	} {
		if len(x.text) > maxName {
			return &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("%s has %d bytes, at most %d", x.field, len(x.text), maxName), field: x.field}
		}
	}
	return nil
}

// checkRegistration rejects invalid or unsupported values, which would otherwise lose data silently.
func (q *request) checkRegistration() error {
	if q.blockSize == 0 {
		return &apiError{status: http.StatusBadRequest, text: "block_size must be above 0", field: "block_size"}
	}
	if q.servingURL != "" {
		if _, err := api.ParseServingURL(q.servingURL); err != nil {
			return &apiError{status: http.StatusBadRequest, text: err.Error(), field: "serving_url"}
		}
	}
	if !q.dialect.mooncake() {
		return nil
	}
	known := false
	for _, t := range engineTypes {
		known = known || strings.EqualFold(t, q.engineType)
	}
	if !known {
		return &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("unsupported type `%s`: want vLLM, SGLang, Mooncake or TensorRT-LLM", q.engineType), field: "type", reason: reasonUnsupported}
	}
	if q.has(fCacheGroup) && q.cacheGroup != 0 {
		return &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("unsupported cache_group %d: want 0", q.cacheGroup), field: "cache_group", reason: reasonUnsupported}
	}
	return q.profile.check()
}

// checkService rejects an endpoint and topic that another instance uses, as Mooncake's msgpack conductor does.
func (r *Router) checkService(q *request) error {
	for _, s := range r.cluster.View().Sources() {
		if s.Endpoint == q.endpoint && s.Instance != q.instance && s.Topic == q.topic {
			return &apiError{status: http.StatusConflict, text: fmt.Sprintf("endpoint %s already belongs to instance %s", q.endpoint, s.Instance), field: "endpoint"}
		}
	}
	return nil
}

// registration converts the request for the catalog. The LoRA name and salt are the namespace of events that
// carry none. A Dynamo client's additional salt is ignored: it has no effect in Dynamo, and here it would put
// the blocks in another namespace. cache_salt applies in every dialect, because Dynamo's clients never send it.
func (q *request) registration() catalog.Registration {
	reg := catalog.Registration{
		Instance: q.instance, Rank: q.rank, Group: q.group(), BlockSize: q.blockSize,
		Endpoint: q.endpoint, ReplayEndpoint: q.replay, Topic: q.topic,
		Lora: q.lora, EngineType: q.engineType, CountCopies: q.countCopies, ServingURL: q.servingURL, NoFullReports: q.noReports,
		DynamoPublisher: q.dynamoPublisher, DynamoRecoveryPath: q.dynamoRecoveryPath,
	}
	if q.profile != nil {
		q.profile.store(&reg)
	}
	if q.dialect.mooncake() {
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

// unregister serves POST /unregister in all dialects.
func (c *call) unregister() error {
	q, err := c.parse(unregisterBody, true)
	if err != nil {
		return err
	}
	c.warnIgnoredFields(unregisterBody)
	if !q.dialect.mooncake() && q.present&modelFields == 0 && q.present&set(fType, fLora, fBlockSize) != 0 {
		q.dialect = mooncakeB // fields that only Mooncake's clients send
	}
	if err := q.require(fInstance); err != nil {
		return err
	}
	if err := checkNames(&catalog.Registration{Instance: q.instance, Group: catalog.GroupKey{Model: q.model(), RoutingGroup: q.routingGroup}}); err != nil {
		return err
	}
	if q.dialect.mooncake() {
		return c.unregisterService()
	}
	if err := q.require(fModelName); err != nil {
		return err
	}
	u := catalog.Unregistration{Instance: q.instance, Model: q.model()}
	if q.has(fRoutingGroup) {
		u.Group = &q.routingGroup
	}
	if q.has(fRank) {
		u.Rank = &q.rank
	}
	if err := c.router.cluster.Unregister(c.r.Context(), u); err != nil {
		return err
	}
	return c.ok(http.StatusOK)
}

// unregisterService removes what Mooncake calls a service: (instance, tenant, rank), or
// every rank of the instance when none is named. The model may be left out.
func (c *call) unregisterService() error {
	q := c.req
	w, ok := c.router.cluster.View().Worker(q.instance)
	if !ok {
		return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("instance %s not found", q.instance), field: "instance_id"}
	}
	tenant := q.group().RoutingGroup
	u := catalog.Unregistration{Instance: q.instance, Model: w.Group.Key.Model, Group: &tenant}
	if q.present&modelFields != 0 {
		u.Model = q.model()
	}
	removed := []string{}
	for _, r := range w.Ranks {
		if !q.has(fRank) || r.Rank == q.rank {
			removed = append(removed, fmt.Sprintf("%s|%s|%d", q.instance, tenant, r.Rank))
		}
	}
	if q.has(fRank) {
		u.Rank = &q.rank
	}
	if err := c.router.cluster.Unregister(c.r.Context(), u); err != nil {
		return err
	}
	return c.reply(http.StatusOK, map[string]any{"status": "unregistered successfully", "removed_instances": removed})
}

// reply responds to a Mooncake client in the encoding of its request.
func (c *call) reply(status int, v map[string]any) error {
	if c.req != nil && c.req.msgpack {
		return c.msgpack(status, v)
	}
	b, err := json.Marshal(v)
	if err != nil {
		return errors.Join(errors.New("encode answer"), err)
	}
	c.json(status, b)
	return nil
}
