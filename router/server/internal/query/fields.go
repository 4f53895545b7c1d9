package query

import (
	"errors"
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// field is a field name that a request body may have. Synonyms from different dialects are separate fields,
// and Request.Resolve checks that they agree.
type field uint

const (
	fModelName field = iota
	fModelname
	fModel
	fRoutingGroup
	fTenant
	fInstance
	fRank
	fBlockSize
	fEndpoint
	fReplay
	fLora
	fLoraID
	fCacheSalt
	fAdditionalSalt
	fAdditionalsalt
	fType
	fTokens
	fBlockHashes
	fSeqHashes
	fBlockHash
	fURL
	fCacheGroup
	fHashProfile
	fTopic
	fCountCopies
	fServingURL
	fPullAddress
	fNoFullReports
	fDynamoPublisher
	fDynamoRecoveryPath
	fPool
	fPoolURL
	fPoolModel
	fPoolParts
	fPoolStandbys
	fModelPath
	fUnset
	fUntrackedGroups
	fCapacity
	fUnindexedReason
	fMaintainers
	fMultimodal
	fTopK
	fCandidates
	fBy
	fOver
	fPrefixes
	fSources
	numFields
)

var fieldNames = [numFields]string{
	"model_name", "modelname", "model", "routing_group", "tenant_id", "instance_id", "dp_rank", "block_size",
	"endpoint", "replay_endpoint", "lora_name", "lora_id", "cache_salt", "additional_salt", "additionalsalt", "type",
	"token_ids", "block_hashes", "seq_hashes", "block_hash", "url", "cache_group", "hash_profile", "topic", "count_copies",
	"serving_url", "pull_address", "no_full_reports",
	"dynamo_publisher_id", "dynamo_recovery_path",
	"pool", "pool_url", "pool_model", "pool_parts", "pool_standbys", "model_path", "unset",
	"untracked_groups", "capacity_blocks", "unindexed_reason", "maintainers",
	"multimodal",
	"top_k", "candidates",
	"by", "over_seconds",
	"prefixes", "sources",
}

var fieldByName = func() map[string]field {
	m := make(map[string]field, numFields)
	for f, name := range fieldNames {
		m[name] = field(f)
	}
	return m
}()

// fieldSet is a set of fields.
type fieldSet uint64

func fieldsOf(fs ...field) (s fieldSet) {
	for _, f := range fs {
		s |= 1 << f
	}
	return s
}

func (s fieldSet) has(f field) bool { return s>>f&1 == 1 }

// Body describes the fields that a route accepts. All other fields are ignored, whatever their values.
type Body struct {
	accept fieldSet
	// nullable fields treat null as absent. The other fields reject null.
	nullable fieldSet
	// mooncake fields exist only in the Mooncake dialect. In a Dynamo request they are unknown fields, so a value
	// of the wrong type is an error only if the request turns out not to be Dynamo's.
	mooncake fieldSet
	// packed is the field that an api.PackedQuery body carries in binary. If empty, the route rejects that type.
	packed fieldSet
}

var (
	modelFields = fieldsOf(fModelName, fModelname, fModel)
	poolFields  = fieldsOf(fPool, fPoolURL, fPoolModel, fPoolParts, fPoolStandbys, fModelPath, fUnset)
	cacheFields = fieldsOf(fUntrackedGroups, fCapacity, fUnindexedReason)
	// optionFields shape the response to a query.
	optionFields = fieldsOf(fTopK, fCandidates, fPrefixes, fSources)
)

// The bodies of the routes.
var (
	RegisterBody = Body{
		accept: modelFields | fieldsOf(fRoutingGroup, fTenant, fInstance, fRank, fBlockSize, fEndpoint, fReplay, fLora,
			fCacheSalt, fAdditionalSalt, fAdditionalsalt, fType, fCacheGroup, fHashProfile, fTopic, fCountCopies, fServingURL, fNoFullReports,
			fDynamoPublisher, fDynamoRecoveryPath, fMaintainers, fPullAddress) | poolFields | cacheFields,
		nullable: fieldsOf(fRank, fReplay, fLora, fCacheSalt, fAdditionalSalt, fAdditionalsalt, fCacheGroup, fHashProfile,
			fTopic, fCountCopies, fServingURL, fNoFullReports, fMaintainers, fPullAddress) | poolFields | cacheFields,
		mooncake: fieldsOf(fType, fCacheGroup, fHashProfile),
	}
	UnregisterBody = Body{
		accept:   modelFields | fieldsOf(fRoutingGroup, fTenant, fInstance, fRank, fType, fLora, fBlockSize),
		nullable: fieldsOf(fRoutingGroup, fTenant, fRank, fLora, fBlockSize, fType),
		mooncake: fieldsOf(fTenant, fType, fLora, fBlockSize),
	}
	QueryBody = Body{
		accept:   modelFields | fieldsOf(fTokens, fRoutingGroup, fTenant, fLora, fCacheSalt, fLoraID, fInstance, fBlockSize, fMultimodal) | optionFields,
		nullable: fieldsOf(fLora, fCacheSalt, fLoraID, fInstance, fMultimodal) | optionFields,
		mooncake: fieldsOf(fLoraID, fInstance, fBlockSize),
		packed:   fieldsOf(fTokens),
	}
	QueryByHashBody = Body{
		accept: modelFields | fieldsOf(fBlockHashes, fSeqHashes, fBlockHash, fRoutingGroup, fTenant, fLora, fCacheSalt, fLoraID,
			fInstance, fBlockSize) | optionFields,
		nullable: fieldsOf(fLora, fCacheSalt, fLoraID, fInstance) | optionFields,
		mooncake: fieldsOf(fLoraID, fInstance, fBlockSize, fLora),
		packed:   fieldsOf(fBlockHashes),
	}
	ExplainBody = Body{
		accept: modelFields | fieldsOf(fTokens, fBlockHashes, fSeqHashes, fBlockHash, fRoutingGroup, fTenant, fLora, fCacheSalt,
			fInstance, fRank, fMultimodal),
		nullable: fieldsOf(fLora, fCacheSalt, fRank, fMultimodal),
	}
	ListenerBody = Body{accept: fieldsOf(fInstance, fRank), nullable: fieldsOf(fRank)}
	PeerBody     = Body{accept: fieldsOf(fURL)}
	DrainBody    = Body{accept: fieldsOf(fInstance, fBy, fOver), nullable: fieldsOf(fBy, fOver)}
)

// Packable reports whether the route accepts api.PackedQuery.
func (b Body) Packable() bool { return b.packed != 0 }

// parse reads a whole body into q. Fields are read in document order, so the first error in the body is the one
// reported. If a field is repeated, its last occurrence wins.
func (b Body) parse(v wire.Value, q *Request) error {
	var deferred error // first type error in a Mooncake-only field
	err := v.Object(func(key []byte) error {
		f, known := fieldByName[string(key)]
		if !known || !b.accept.has(f) {
			return v.Skip()
		}
		mark := v.Mark()
		if b.nullable.has(f) && v.Null() {
			q.unset(f)
			return nil
		}
		err := q.read(f, v)
		if err == nil {
			q.present |= fieldsOf(f)
			return nil
		}
		err = &FieldError{fieldNames[f], err}
		var at *wire.Error
		if b.mooncake.has(f) && errors.As(err, &at) && at.Shape {
			if deferred == nil {
				deferred = err
			}
			v.Reset(mark)
			return v.Skip()
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := v.End(); err != nil {
		return err
	}
	if deferred != nil && !q.has(fModelName) {
		return deferred
	}
	return nil
}

// read reads the value of one field.
func (q *Request) read(f field, v wire.Value) (err error) {
	switch f {
	case fModelName, fModelname, fModel:
		q.models[f-fModelName], err = v.String()
	case fRoutingGroup:
		q.routingGroup, err = v.String()
	case fTenant:
		q.tenant, err = v.String()
	case fInstance:
		q.Instance, err = v.ID()
	case fRank:
		q.rank, err = uint32Value(v)
	case fBlockSize:
		q.blockSize, err = uint32Value(v)
	case fEndpoint:
		q.endpoint, err = v.String()
	case fReplay:
		q.replay, err = v.String()
	case fLora:
		q.lora, err = v.String()
	case fLoraID:
		q.loraID, err = v.Int()
	case fCacheSalt:
		q.cacheSalt, err = v.String()
	case fAdditionalSalt, fAdditionalsalt:
		q.salts[f-fAdditionalSalt], err = v.String()
	case fType:
		q.engineType, err = v.String()
	case fTokens:
		q.Tokens, err = v.Tokens(q.Tokens[:0])
	case fBlockHashes, fSeqHashes, fBlockHash:
		i := f - fBlockHashes
		q.hashes[i], err = v.Hashes(q.hashes[i][:0])
	case fMultimodal:
		q.spans, err = readMultimodal(v)
	case fTopK:
		q.topK, err = uint32Value(v)
	case fCandidates:
		q.candidates, err = readCandidates(v)
	case fPrefixes:
		q.prefixes, err = v.Bool()
	case fSources:
		q.sources, err = uint32Value(v)
	case fURL:
		q.url, err = v.String()
	case fCacheGroup:
		q.cacheGroup, err = v.Int()
	case fHashProfile:
		q.profile, err = readProfile(v)
	case fServingURL:
		q.servingURL, err = v.String()
	case fPullAddress:
		q.pullAddress, err = v.String()
	case fOver:
		q.overSeconds, err = uint32Value(v)
	case fBy:
		q.by, err = v.String()
	case fTopic:
		q.topic, err = v.String()
	case fNoFullReports:
		q.noReports, err = v.Bool()
	case fDynamoPublisher:
		q.dynamoPublisher, err = v.Uint(math.MaxUint64)
	case fDynamoRecoveryPath:
		q.dynamoRecoveryPath, err = v.String()
	case fPool:
		q.pool, err = v.ID()
	case fPoolURL:
		q.poolURL, err = v.String()
	case fPoolModel:
		q.poolModel, err = v.String()
	case fPoolParts:
		q.poolParts, err = uint32Value(v)
	case fPoolStandbys:
		q.standbys, err = v.String()
	case fModelPath:
		q.modelPath, err = v.String()
	case fUnindexedReason:
		q.unindexedReason, err = v.String()
	case fUnset:
		q.unsetFields, err = v.String()
	case fUntrackedGroups:
		q.untrackedGroups, err = v.Bool()
	case fCapacity:
		q.capacity, err = uint32Value(v)
	case fMaintainers:
		q.maintainers, err = v.String()
	case fCountCopies:
		q.countCopies, err = v.Bool()
	}
	return err
}

// unset makes a nullable field absent, and discards the value of an earlier occurrence.
func (q *Request) unset(f field) {
	q.present &^= fieldsOf(f)
	switch f {
	case fRoutingGroup:
		q.routingGroup = ""
	case fTenant:
		q.tenant = ""
	case fInstance:
		q.Instance = ""
	case fRank:
		q.rank = 0
	case fBlockSize:
		q.blockSize = 0
	case fReplay:
		q.replay = ""
	case fLora:
		q.lora = ""
	case fLoraID:
		q.loraID = 0
	case fCacheSalt:
		q.cacheSalt = ""
	case fAdditionalSalt, fAdditionalsalt:
		q.salts[f-fAdditionalSalt] = ""
	case fType:
		q.engineType = ""
	case fMultimodal:
		q.spans = nil
	case fTopK:
		q.topK = 0
	case fCandidates:
		q.candidates = nil
	case fPrefixes:
		q.prefixes = false
	case fSources:
		q.sources = 0
	case fCacheGroup:
		q.cacheGroup = 0
	case fHashProfile:
		q.profile = nil
	case fServingURL:
		q.servingURL = ""
	case fPullAddress:
		q.pullAddress = ""
	case fTopic:
		q.topic = ""
	case fNoFullReports:
		q.noReports = false
	case fPool:
		q.pool = ""
	case fPoolURL:
		q.poolURL = ""
	case fPoolModel:
		q.poolModel = ""
	case fPoolParts:
		q.poolParts = 0
	case fPoolStandbys:
		q.standbys = ""
	case fModelPath:
		q.modelPath = ""
	case fUnindexedReason:
		q.unindexedReason = ""
	case fUnset:
		q.unsetFields = ""
	case fUntrackedGroups:
		q.untrackedGroups = false
	case fCapacity:
		q.capacity = 0
	case fMaintainers:
		q.maintainers = ""
	case fCountCopies:
		q.countCopies = false
	}
}

func uint32Value(v wire.Value) (uint32, error) {
	n, err := v.Uint(math.MaxUint32)
	return uint32(n), err
}

func readCandidates(v wire.Value) (ids []string, err error) {
	err = v.Array(func() error {
		if len(ids) == catalog.MaxSlots {
			return &ShapeError{fmt.Sprintf("more than %d candidates: omit the list to query all workers", catalog.MaxSlots)}
		}
		id, err := v.ID()
		ids = append(ids, id)
		return err
	})
	return ids, err
}
