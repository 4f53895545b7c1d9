package router

import (
	"errors"
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// field is a field name that a request body may have. Synonyms from different dialects are separate fields,
// and request.resolve checks that they agree.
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
	fNoFullReports
	fDynamoPublisher
	fDynamoRecoveryPath
	fMultimodal
	fTopK
	fCandidates
	fBy
	numFields
)

var fieldNames = [numFields]string{
	"model_name", "modelname", "model", "routing_group", "tenant_id", "instance_id", "dp_rank", "block_size",
	"endpoint", "replay_endpoint", "lora_name", "lora_id", "cache_salt", "additional_salt", "additionalsalt", "type",
	"token_ids", "block_hashes", "seq_hashes", "block_hash", "url", "cache_group", "hash_profile", "topic", "count_copies",
	"serving_url", "no_full_reports",
	"dynamo_publisher_id", "dynamo_recovery_path",
	"multimodal",
	"top_k", "candidates",
	"by",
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

func set(fs ...field) (s fieldSet) {
	for _, f := range fs {
		s |= 1 << f
	}
	return s
}

func (s fieldSet) has(f field) bool { return s>>f&1 == 1 }

// body describes the fields that a route accepts. All other fields are ignored, whatever their values.
type body struct {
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
	modelFields = set(fModelName, fModelname, fModel)
	limitFields = set(fTopK, fCandidates)

	registerBody = body{
		accept: modelFields | set(fRoutingGroup, fTenant, fInstance, fRank, fBlockSize, fEndpoint, fReplay, fLora,
			fCacheSalt, fAdditionalSalt, fAdditionalsalt, fType, fCacheGroup, fHashProfile, fTopic, fCountCopies, fServingURL, fNoFullReports,
			fDynamoPublisher, fDynamoRecoveryPath),
		nullable: set(fRank, fReplay, fLora, fCacheSalt, fAdditionalSalt, fAdditionalsalt, fCacheGroup, fHashProfile, fTopic, fCountCopies, fServingURL, fNoFullReports),
		mooncake: set(fType, fCacheGroup, fHashProfile),
	}
	unregisterBody = body{
		accept:   modelFields | set(fRoutingGroup, fTenant, fInstance, fRank, fType, fLora, fBlockSize),
		nullable: set(fRoutingGroup, fTenant, fRank, fLora, fBlockSize, fType),
		mooncake: set(fTenant, fType, fLora, fBlockSize),
	}
	queryBody = body{
		accept:   modelFields | set(fTokens, fRoutingGroup, fTenant, fLora, fCacheSalt, fLoraID, fInstance, fBlockSize, fMultimodal) | limitFields,
		nullable: set(fLora, fCacheSalt, fLoraID, fInstance, fMultimodal) | limitFields,
		mooncake: set(fLoraID, fInstance, fBlockSize),
		packed:   set(fTokens),
	}
	queryByHashBody = body{
		accept: modelFields | set(fBlockHashes, fSeqHashes, fBlockHash, fRoutingGroup, fTenant, fLora, fCacheSalt, fLoraID,
			fInstance, fBlockSize) | limitFields,
		nullable: set(fLora, fCacheSalt, fLoraID, fInstance) | limitFields,
		mooncake: set(fLoraID, fInstance, fBlockSize, fLora),
		packed:   set(fBlockHashes),
	}
	explainBody = body{
		accept: modelFields | set(fTokens, fBlockHashes, fSeqHashes, fBlockHash, fRoutingGroup, fTenant, fLora, fCacheSalt,
			fInstance, fRank, fMultimodal),
		nullable: set(fLora, fCacheSalt, fRank, fMultimodal),
	}
	listenerBody = body{accept: set(fInstance, fRank), nullable: set(fRank)}
	peerBody     = body{accept: set(fURL)}
)

// parse reads a whole body into q. Fields are read in document order, so the first error in the body is the one
// reported. If a field is repeated, its last occurrence wins.
func (b body) parse(v wire.Value, q *request) error {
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
			q.present |= set(f)
			return nil
		}
		err = &fieldError{fieldNames[f], err}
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
func (q *request) read(f field, v wire.Value) (err error) {
	switch f {
	case fModelName, fModelname, fModel:
		q.models[f-fModelName], err = v.String()
	case fRoutingGroup:
		q.routingGroup, err = v.String()
	case fTenant:
		q.tenant, err = v.String()
	case fInstance:
		q.instance, err = v.ID()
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
		q.tokens, err = v.Tokens(q.tokens[:0])
	case fBlockHashes, fSeqHashes, fBlockHash:
		i := f - fBlockHashes
		q.hashes[i], err = v.Hashes(q.hashes[i][:0])
	case fMultimodal:
		q.spans, err = readMultimodal(v)
	case fTopK:
		q.topK, err = uint32Value(v)
	case fCandidates:
		q.candidates, err = readCandidates(v)
	case fURL:
		q.url, err = v.String()
	case fCacheGroup:
		q.cacheGroup, err = v.Int()
	case fHashProfile:
		q.profile, err = readProfile(v)
	case fServingURL:
		q.servingURL, err = v.String()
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
	case fCountCopies:
		q.countCopies, err = v.Bool()
	}
	return err
}

// unset makes a nullable field absent, and discards the value of an earlier occurrence.
func (q *request) unset(f field) {
	q.present &^= set(f)
	switch f {
	case fRoutingGroup:
		q.routingGroup = ""
	case fTenant:
		q.tenant = ""
	case fInstance:
		q.instance = ""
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
	case fCacheGroup:
		q.cacheGroup = 0
	case fHashProfile:
		q.profile = nil
	case fServingURL:
		q.servingURL = ""
	case fTopic:
		q.topic = ""
	case fNoFullReports:
		q.noReports = false
	case fCountCopies:
		q.countCopies = false
	}
}

func uint32Value(v wire.Value) (uint32, error) {
	n, err := v.Uint(math.MaxUint32)
	return uint32(n), err
}

// fieldError adds the field's name to an error in its value.
type fieldError struct {
	field string
	err   error
}

func (e *fieldError) Error() string { return fmt.Sprintf("%s: %v", e.field, e.err) }
func (e *fieldError) Unwrap() error { return e.err }
