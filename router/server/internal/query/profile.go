package query

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// HashProfile describes how an engine computes its block hashes, as registered by Mooncake's msgpack clients.
// The index hashes tokens itself and does not use it. It is validated, stored with the registration and
// returned only because those clients expect it.
type HashProfile struct {
	strategy, algorithm, seed, projection string
}

// A catalog.Registration stores these two defaults as empty strings.
const (
	defaultStrategy  = "vllm_v1"
	defaultAlgorithm = "sha256_cbor"
)

// strategies lists what each strategy allows. Only vLLM's has a seed.
var strategies = map[string]struct {
	algorithms []string
	projection string
}{
	defaultStrategy: {[]string{"sha256", defaultAlgorithm}, "low64_be"},
	"sglang":        {[]string{"sha256_raw"}, "first64_be"},
	"sglang_bigram": {[]string{"sha256_raw"}, "first64_be"},
}

// readProfile reads a hash_profile. The seed must be a string: "0", "00" and 0 differ.
func readProfile(v wire.Value) (*HashProfile, error) {
	p := &HashProfile{}
	err := v.Object(func(key []byte) (err error) {
		var to *string
		switch string(key) {
		case "strategy":
			to = &p.strategy
		case "algorithm":
			to = &p.algorithm
		case "python_hash_seed":
			to = &p.seed
		case "index_projection":
			to = &p.projection
		default:
			return v.Skip()
		}
		*to, err = v.String()
		if err != nil {
			return &FieldError{string(key), err}
		}
		return nil
	})
	return p, err
}

func (p *HashProfile) check() error {
	if p == nil {
		return nil
	}
	bad := func(name, got, want string) error {
		return unsupported("hash_profile."+name, "unsupported %s `%s`: want %s", name, got, want)
	}
	switch allowed, known := strategies[p.strategy]; {
	case !known:
		return bad("strategy", p.strategy, "vllm_v1, sglang or sglang_bigram")
	case !slices.Contains(allowed.algorithms, p.algorithm):
		return bad("algorithm", p.algorithm, strings.Join(allowed.algorithms, " or "))
	case p.projection != allowed.projection:
		return bad("index_projection", p.projection, allowed.projection)
	case p.seed == "" && p.strategy == defaultStrategy:
		return bad("python_hash_seed", p.seed, "the text of PYTHONHASHSEED of the engines")
	}
	return nil
}

// RootDigest returns the hash that every chain of the engine begins with, in hex: SHA-256
// of the serialized seed. SGLang's chains have no root hash.
func (p *HashProfile) RootDigest() string {
	if p.strategy != defaultStrategy {
		return ""
	}
	serialized := append(cborTextHead(len(p.seed)), p.seed...)
	if p.algorithm != defaultAlgorithm {
		serialized = pickleText(p.seed)
	}
	sum := sha256.Sum256(serialized)
	return hex.EncodeToString(sum[:])
}

// pickleText returns a string of less than 64 KiB in Python's pickle protocol 5.
func pickleText(text string) []byte {
	frame := []byte{0x8c, byte(len(text))} // SHORT_BINUNICODE
	if len(text) > 255 {
		frame = binary.LittleEndian.AppendUint32([]byte{'X'}, uint32(len(text))) // BINUNICODE
	}
	frame = append(append(frame, text...), 0x94, '.') // MEMOIZE, STOP
	return append(binary.LittleEndian.AppendUint64([]byte{0x80, 5, 0x95}, uint64(len(frame))), frame...)
}

// cborTextHead returns the shortest head of a CBOR text of n bytes.
func cborTextHead(n int) []byte {
	const text = 3 << 5
	switch {
	case n < 24:
		return []byte{text | byte(n)}
	case n < 1<<8:
		return []byte{text | 24, byte(n)}
	case n < 1<<16:
		return []byte{text | 25, byte(n >> 8), byte(n)}
	}
	return []byte{text | 26, byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)}
}

// Describe returns the profile as /workers lists it. p may be nil.
func (p *HashProfile) Describe() api.HashProfile {
	if p == nil {
		return api.HashProfile{}
	}
	return api.HashProfile{Strategy: p.strategy, Algorithm: p.algorithm, Seed: p.seed, Projection: p.projection}
}

// Fields returns the profile as Mooncake's conductor lists it.
func (p *HashProfile) Fields() map[string]any {
	return map[string]any{
		"strategy":         p.strategy,
		"algorithm":        p.algorithm,
		"python_hash_seed": p.seed,
		"index_projection": p.projection,
		"root_digest":      p.RootDigest(),
	}
}

func (p *HashProfile) store(r *catalog.Registration) {
	if p.strategy == defaultStrategy {
		r.HashSeed = p.seed
	} else {
		r.HashStrategy = p.strategy
	}
	if p.algorithm != defaultAlgorithm {
		r.HashAlgorithm = p.algorithm
	}
}

// ProfileOf returns the profile that a rank was registered with, nil when it had none.
func ProfileOf(r catalog.Registration) *HashProfile {
	if r.HashSeed == "" && r.HashStrategy == "" {
		return nil
	}
	strategy := cmp.Or(r.HashStrategy, defaultStrategy)
	return &HashProfile{strategy, cmp.Or(r.HashAlgorithm, defaultAlgorithm), r.HashSeed, strategies[strategy].projection}
}
