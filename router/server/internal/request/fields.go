package request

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
	fPrefixes
	numFields
)

var fieldNames = [numFields]string{
	"model_name", "modelname", "model", "routing_group", "tenant_id", "instance_id", "dp_rank", "block_size",
	"endpoint", "replay_endpoint", "lora_name", "lora_id", "cache_salt", "additional_salt", "additionalsalt", "type",
	"token_ids", "block_hashes", "seq_hashes", "block_hash", "url", "cache_group", "hash_profile", "topic", "count_copies",
	"serving_url", "no_full_reports",
	"dynamo_publisher_id", "dynamo_recovery_path",
	"pool", "pool_url", "pool_model", "pool_parts", "pool_standbys", "model_path", "unset",
	"untracked_groups", "capacity_blocks", "unindexed_reason", "maintainers",
	"multimodal",
	"top_k", "candidates",
	"by",
	"prefixes",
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
	optionFields = fieldsOf(fTopK, fCandidates, fPrefixes)
)

// The bodies of the routes.
var (
	RegisterBody = Body{
		accept: modelFields | fieldsOf(fRoutingGroup, fTenant, fInstance, fRank, fBlockSize, fEndpoint, fReplay, fLora,
			fCacheSalt, fAdditionalSalt, fAdditionalsalt, fType, fCacheGroup, fHashProfile, fTopic, fCountCopies, fServingURL, fNoFullReports,
			fDynamoPublisher, fDynamoRecoveryPath, fMaintainers) | poolFields | cacheFields,
		nullable: fieldsOf(fRank, fReplay, fLora, fCacheSalt, fAdditionalSalt, fAdditionalsalt, fCacheGroup, fHashProfile,
			fTopic, fCountCopies, fServingURL, fNoFullReports, fMaintainers) | poolFields | cacheFields,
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
	DrainBody    = Body{accept: fieldsOf(fInstance, fBy), nullable: fieldsOf(fBy)}
)

// Packable reports whether the route accepts api.PackedQuery.
func (b Body) Packable() bool { return b.packed != 0 }
