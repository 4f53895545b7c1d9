package pool

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Family is a set of the engines whose keys a pool has.
type Family uint8

// The families.
const (
	Plain Family = 1 << iota // a bare hash, or NAME@DIGEST
	VLLM
	SGLang
)

const (
	// maxKey is far beyond any engine's key, in bytes.
	maxKey = 4096
	// warmupKey begins the object with which each rank of SGLang tests the pool.
	warmupKey   = "sglang_mooncake_store_warmup_key"
	warmupBytes = 4096
	// hashDigits is the number of a digest's hexadecimal digits that events have.
	hashDigits = 16
	// sglangDigits is the length of SGLang's digest.
	sglangDigits = 64
)

// stem is a key without its digest, the hexadecimal hash of the block. The objects of one part have the same stem in
// every block, so each stem is parsed only once.
type stem struct {
	family     Family // Plain for a bare hash; 0 = the key has no digest
	head, tail []byte // the text before and after the digest
	from, to   int    // where the digest is in the key
}

// cutDigest splits a key into the block's engine hash and the stem. vLLM puts the digest at the end, after an @, and
// its events use the digest's last 16 digits. SGLang puts it between underscores, and uses the first 16. Any other key
// must be a number.
func cutDigest(key []byte) (uint64, stem) {
	if len(key) > maxKey {
		return 0, stem{}
	}
	if at := bytes.LastIndexByte(key, '@'); at >= 0 {
		digest := key[at+1:]
		if n := len(digest); n >= hashDigits && n%2 == 0 && isHex(digest) {
			return parseHex(digest[n-hashDigits:]), stem{family: VLLM, head: key[:at], from: at + 1, to: len(key)}
		}
	}
	for end := bytes.LastIndexByte(key, '_'); end >= sglangDigits; {
		before := bytes.LastIndexByte(key[:end], '_')
		if digest := key[before+1 : end]; len(digest) == sglangDigits && isHex(digest) {
			return parseHex(digest[:hashDigits]), stem{family: SGLang, head: key[:max(before, 0)], tail: key[end:], from: before + 1, to: end}
		}
		end = before
	}
	base := 10
	if len(key) > 2 && key[0] == '0' && key[1]|0x20 == 'x' {
		key, base = key[2:], 16
	}
	if hash, err := strconv.ParseUint(string(key), base, 64); err == nil {
		return hash, stem{family: Plain}
	}
	return 0, stem{}
}

// hexValues has the value of each hexadecimal digit, and notHex for other bytes.
var hexValues = func() (values [256]byte) {
	for c := range values {
		values[c] = notHex
		if v, err := strconv.ParseUint(string(rune(c)), 16, 8); err == nil {
			values[c] = byte(v)
		}
	}
	return values
}()

const notHex = 0x10

func isHex(text []byte) bool {
	var all byte
	for _, c := range text {
		all |= hexValues[c]
	}
	return all&notHex == 0
}

func parseHex(digits []byte) (n uint64) {
	for _, c := range digits {
		n = n<<4 | uint64(hexValues[c])
	}
	return n
}

// A part's position says which rank, layers and cache group it belongs to. These are its axes, in the order in which
// parts are sorted.
const (
	axisSide = iota // 1 for SGLang's objects other than keys and values, such as Mamba state
	axisGroup
	axisFirstLayer
	axisEndLayer
	axisStage
	axisPrefillContext
	axisTensor
	axisDecodeContext
	numAxes
)

// form is a parsed stem: the model that its objects belong to, and the part of a block that each holds.
type form struct {
	family Family
	name   string // the model with the engine's prefix, tag and suffixes; "" = the key has none
	// layout identifies the way in which the engine splits a block into parts. An engine loads all parts of one layout.
	layout   string
	part     string // identifies the part within the layout
	position [numAxes]int
	ranks    [numAxes]int // the number of ranks along each axis, if the key states it; otherwise 0
	object   string       // what the part holds at its position, such as SGLang's keys or values
	// sibling is another part that must exist if this one does: SGLang's values always come with keys.
	sibling string
	// split is set if the key shows that a block has at least one further part.
	split bool
}

// parse returns the form of a stem, or false if it is unknown.
func (s stem) parse() (form, bool) {
	switch s.family {
	case Plain:
		return form{family: Plain}, true
	case VLLM:
		return parseVLLM(string(s.head))
	case SGLang:
		return parseSGLang(string(s.head), string(s.tail))
	}
	return form{}, false
}

var (
	vllmRank   = regexp.MustCompile(`^(tp_rank:|head_or_tp_rank:|pp_rank:|group:|pcp:?|dcp:?)(\d{1,6})$`)
	vllmLayers = regexp.MustCompile(`^layers:(\d{1,6})-(\d{1,6})$`)
	vllmLabel  = regexp.MustCompile(`^(store_tp|store_format|store_schema|cache_role|cache_family):[\w.-]+$`)
	// vllmCounter matches a field that is probably an unknown kind of rank, and so must not be taken for the model.
	vllmCounter = regexp.MustCompile(`^[a-z_]+:[\d-]+$`)
	vllmAxes    = map[string]int{
		"tp_rank": axisTensor, "head_or_tp_rank": axisTensor, "pp_rank": axisStage, "group": axisGroup,
		"pcp": axisPrefillContext, "dcp": axisDecodeContext,
	}
)

// parseVLLM reads [PREFIX@]MODEL and the fields that follow it, whose set and order vary between releases.
func parseVLLM(head string) (form, bool) {
	fields := strings.Split(head, "@")
	first := slices.IndexFunc(fields, func(field string) bool {
		return vllmRank.MatchString(field) || vllmLayers.MatchString(field) || vllmLabel.MatchString(field)
	})
	f := form{family: VLLM}
	if first < 0 {
		f.family = Plain
		first = len(fields)
	}
	if first == 0 || vllmCounter.MatchString(fields[first-1]) {
		return form{}, false
	}
	f.name = strings.Join(fields[:first], "@")
	f.part = strings.Join(fields[first:], "@")
	// With store_tp, the format and the schema differ between the groups and layers of one engine.
	perGroup := strings.Contains(head, "@store_tp:")
	for _, field := range fields[first:] {
		rank := vllmRank.FindStringSubmatch(field)
		layers := vllmLayers.FindStringSubmatch(field)
		label := vllmLabel.FindStringSubmatch(field)
		switch {
		case rank != nil:
			f.position[vllmAxes[strings.TrimSuffix(rank[1], ":")]] = number(rank[2])
			f.layout += "@" + rank[1]
		case layers != nil:
			f.position[axisFirstLayer] = number(layers[1])
			f.position[axisEndLayer] = number(layers[2])
			f.layout += "@layers"
		case label == nil:
			return form{}, false
		case label[1] == "store_tp":
			f.layout += "@" + field
			f.ranks[axisTensor] = number(strings.TrimPrefix(field, "store_tp:"))
		case !perGroup && strings.HasPrefix(field, "store_"):
			f.layout += "@" + field
		case strings.HasPrefix(field, "cache_"):
			f.object += "@" + field
		}
	}
	return f, true
}

var (
	sglangTopology = regexp.MustCompile(`(^|_)tp\d+_dcp(\d+)_page\d+_pp(\d+)_cp\d+$`)
	// sglangObject has the tensor rank or pipeline stage, the context ranks, the pipeline stage, and the object.
	sglangObject = regexp.MustCompile(`^_(?:(?:(\d{1,6})|dcp(\d{1,6})_cp(\d{1,6}))(?:_(\d{1,6}))?)?_?` +
		`(k|v|temporal|conv_\d+|(?:mamba|draft|swa|window|indexer|deepseek_v4)\w*)$`)
	// sglangUnified has the configuration's digest, the layers and the group of heads.
	sglangUnified = regexp.MustCompile(`^_(ukv\d+-[0-9a-f]+)_L(\d{1,6})-(\d{1,6})(?:_H(\d{1,6}))?$`)
)

// parseSGLang reads [TAG_][MODEL[-FORMAT]-dtype_TYPE][_TOPOLOGY] and the text after the digest.
func parseSGLang(head, tail string) (form, bool) {
	f := form{family: SGLang, part: tail, layout: sglangTopology.FindString(head)}
	f.name = strings.TrimSuffix(head, f.layout)
	if m := sglangUnified.FindStringSubmatch(tail); m != nil {
		f.layout += "_" + m[1]
		f.position[axisFirstLayer] = number(m[2])
		f.position[axisEndLayer] = number(m[3])
		f.position[axisTensor] = number(m[4])
		return f, true
	}
	m := sglangObject.FindStringSubmatch(tail)
	if m == nil {
		return form{}, false
	}
	f.position[axisTensor] = number(m[1])
	f.position[axisDecodeContext] = number(m[2])
	f.position[axisPrefillContext] = number(m[3])
	f.position[axisStage] = number(m[4])
	if topology := sglangTopology.FindStringSubmatch(head); topology != nil && m[2] != "" {
		f.ranks[axisDecodeContext] = number(topology[2])
		f.ranks[axisStage] = number(topology[3])
	}
	f.object = m[5]
	if f.object != "k" && f.object != "v" {
		f.position[axisSide] = 1
	}
	if prefix, isValue := strings.CutSuffix(tail, "_v"); isValue {
		f.sibling = prefix + "_k"
	}
	f.split = tail != "__k" && tail != "_k" // only an MLA model without pipeline stages has one object for each block
	return f, true
}

// number parses digits that a pattern has matched. It returns 0 for "".
func number(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}
