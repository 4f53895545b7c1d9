package query

import (
	"bytes"
	"fmt"
	"net/url"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Dialect is the API that a client was written for. It is derived from each request.
type Dialect uint8

// The dialects, and what selects each.
const (
	Dynamo          Dialect = iota // model_name
	MooncakeDraft                  // model, without the fields of later versions
	MooncakeJSON                   // model or modelname
	MooncakeMsgpack                // a msgpack body
)

// Mooncake reports whether d is one of Mooncake's dialects.
func (d Dialect) Mooncake() bool { return d != Dynamo }

const (
	noLora       = -1 // lora_id of the base model
	defaultGroup = "default"
)

// Request is the union of all request bodies. It belongs to one call, and is pooled with its slices.
type Request struct {
	InBody  bool     // the local hashes are part of the body's memory
	present fieldSet // the fields that the body has
	Msgpack bool     // the body is msgpack
	Dialect Dialect  // set by Resolve, and refined by the method for the route

	models       [3]string // model_name, modelname, model
	routingGroup string
	tenant       string
	Instance     string
	rank         uint32
	blockSize    uint32
	endpoint     string
	replay       string
	lora         string
	loraID       int64
	cacheSalt    string
	salts        [2]string // additional_salt, additionalsalt
	engineType   string
	topic        string
	url          string
	servingURL   string
	pullAddress  string
	by           string
	overSeconds  uint32
	cacheGroup   int64
	countCopies  bool
	noReports    bool
	profile      *HashProfile

	dynamoPublisher    uint64
	dynamoRecoveryPath string

	pool        string
	poolURL     string
	poolModel   string
	poolParts   uint32
	standbys    string
	modelPath   string
	unsetFields string

	unindexedReason string
	maintainers     string

	untrackedGroups bool
	capacity        uint32

	spans      []blockhash.Span
	topK       uint32
	candidates []string
	prefixes   bool
	sources    uint32

	Tokens []uint32
	hashes [3][]uint64 // block_hashes (local), seq_hashes, block_hash (both sequence)
}

func (q *Request) has(f field) bool { return q.present.has(f) }

// Reset empties the request but keeps the memory of its token and hash slices.
func (q *Request) Reset() {
	*q = Request{Tokens: q.Tokens[:0], hashes: [3][]uint64{q.hashes[0][:0], q.hashes[1][:0], q.hashes[2][:0]}}
}

// DropBody forgets the tokens, and the hashes that are in the body, so that their memory can be reused.
func (q *Request) DropBody() {
	q.Tokens = nil
	if q.InBody {
		q.hashes[0] = nil
	}
}

// HashBytes returns the memory of the request's hashes.
func (q *Request) HashBytes() (bytes int64) {
	for _, hashes := range q.hashes {
		bytes += 8 * int64(cap(hashes))
	}
	return bytes
}

// Resolve determines the dialect, and rejects synonymous fields with different values.
func (q *Request) Resolve() error {
	for f := fModelName; f <= fModel; f++ {
		for g := f + 1; g <= fModel; g++ {
			if q.has(f) && q.has(g) && q.models[f] != q.models[g] {
				return ambiguous(f, g)
			}
		}
	}
	if q.has(fAdditionalSalt) && q.has(fAdditionalsalt) && q.salts[0] != q.salts[1] {
		return ambiguous(fAdditionalSalt, fAdditionalsalt)
	}
	switch {
	case q.Msgpack:
		q.Dialect = MooncakeMsgpack
	case q.has(fModelName):
		q.Dialect = Dynamo
	case q.has(fModelname) || q.has(fModel):
		q.Dialect = MooncakeJSON
	}
	twoGroups := q.has(fTenant) && q.has(fRoutingGroup) && q.tenant != q.routingGroup
	if q.Dialect.Mooncake() && twoGroups {
		return ambiguous(fTenant, fRoutingGroup)
	}
	return nil
}

func ambiguous(f, g field) error {
	return invalid(fieldNames[g], "`%s` and `%s` say different things", fieldNames[f], fieldNames[g])
}

// Model returns the model name from whichever field carries it.
func (q *Request) Model() string {
	for f := fModelName; f <= fModel; f++ {
		if q.has(f) {
			return q.models[f]
		}
	}
	return ""
}

// Rank returns the data-parallel rank, and whether the request names one.
func (q *Request) Rank() (uint32, bool) { return q.rank, q.has(fRank) }

// Group returns the index group that the request is about. In the Mooncake dialect the
// tenant is the routing group.
func (q *Request) Group() catalog.GroupKey {
	k := catalog.GroupKey{Model: q.Model(), RoutingGroup: defaultGroup}
	switch {
	case q.has(fRoutingGroup):
		k.RoutingGroup = q.routingGroup
	case q.Dialect.Mooncake() && q.has(fTenant):
		k.RoutingGroup = q.tenant
	}
	return k
}

// require returns an error for the first of fs that is absent. The model fields satisfy each other.
func (q *Request) require(fs ...field) error {
	for _, f := range fs {
		if modelFields.has(f) && q.present&modelFields != 0 {
			continue
		}
		if !q.has(f) {
			return &MissingError{fieldNames[f]}
		}
	}
	return nil
}

// Parse reads a JSON body into an empty request, or a msgpack body if q.Msgpack is set.
func (q *Request) Parse(b Body, raw []byte) error { return b.parse(q.value(raw), q) }

// ParsePacked reads an api.PackedQuery into an empty request. If that sets q.InBody, q refers to raw.
func (q *Request) ParsePacked(b Body, raw []byte) error { return b.parsePacked(raw, q) }

func (q *Request) value(raw []byte) wire.Value {
	if q.Msgpack {
		return wire.NewMsgpack(raw)
	}
	return wire.NewJSON(bytes.TrimPrefix(raw, []byte("\ufeff"))) // curl sends a file's byte-order mark
}

// ParseParams reads URL parameters into an empty request. Arrays are comma-separated numbers.
func (q *Request) ParseParams(b Body, params url.Values) error {
	for name, values := range params {
		f, known := fieldByName[name]
		if !known || !b.accept.has(f) || len(values) == 0 {
			continue
		}
		v := wire.NewJSON(paramAsJSON(f, values[0]))
		err := q.read(f, v)
		if err == nil {
			err = v.End()
		}
		if err != nil {
			return invalid(name, "query parameter %s: %v", name, err)
		}
		q.present |= fieldsOf(f)
	}
	return nil
}

func paramAsJSON(f field, value string) []byte {
	switch f {
	case fTokens, fBlockHashes, fSeqHashes, fBlockHash:
		return []byte("[" + value + "]")
	case fRank:
		return []byte(value)
	}
	return wire.AppendString(nil, value)
}

// maxIgnoredFields bounds the field names in one warning.
const maxIgnoredFields = 8

// IgnoredFields returns the quoted names of the first fields that b does not accept. Parse must have accepted raw.
func (q *Request) IgnoredFields(b Body, raw []byte) (names []string) {
	v := q.value(raw)
	_ = v.Object(func(key []byte) error {
		if f, known := fieldByName[string(key)]; (!known || !b.accept.has(f)) && len(names) < maxIgnoredFields {
			names = append(names, fmt.Sprintf("%+.64q", key))
		}
		return v.Skip()
	})
	return names
}

// reasonUnsupported is the msgpack conductor's code for a valid value that the server does not support.
const reasonUnsupported = "unsupported"

// InvalidError reports a value of the right type that is not acceptable.
type InvalidError struct {
	Text   string
	Field  string // for Mooncake clients; may be ""
	Reason string // code for msgpack clients; "" = the default
}

func (e *InvalidError) Error() string { return e.Text }

func invalid(field, format string, args ...any) error {
	return &InvalidError{Text: fmt.Sprintf(format, args...), Field: field}
}

func unsupported(field, format string, args ...any) error {
	return &InvalidError{Text: fmt.Sprintf(format, args...), Field: field, Reason: reasonUnsupported}
}

// ShapeError reports a well-formed body with a missing value, or one of the wrong shape.
type ShapeError struct{ text string }

func (e *ShapeError) Error() string { return e.text }

// MissingError is the ShapeError of an absent field.
type MissingError struct{ Field string }

func (e *MissingError) Error() string { return "missing field `" + e.Field + "`" }
func (e *MissingError) Unwrap() error { return &ShapeError{e.Error()} }

// FieldError adds the field's name to an error in its value.
type FieldError struct {
	Field string
	err   error
}

func (e *FieldError) Error() string { return fmt.Sprintf("%s: %v", e.Field, e.err) }
func (e *FieldError) Unwrap() error { return e.err }

// PackingError reports a packed body whose parts have the wrong lengths.
type PackingError struct{ text string }

func (e *PackingError) Error() string { return e.text }
