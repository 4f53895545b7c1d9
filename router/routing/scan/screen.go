package scan

import (
	"bytes"
	"io"
	"mime"
	"mime/multipart"
	"strings"

	"github.com/tidwall/gjson"
)

// peerFields are the request fields that make an engine connect to an address, or join a transfer that belongs to
// another request.
var peerFields = []string{
	"bootstrap_host", "bootstrap_port", "bootstrap_room", // SGLang's prefill engine
	"encoder_urls", "encoder_handoff", // SGLang's encoders
	"kv_hints", "supernode_peer", // SGLang's peers that hold a prefix
	"http_worker_ipc",      // the socket to which SGLang sends the output
	"disaggregated_params", // TensorRT-LLM
}

// connectorFields are objects that vLLM passes to a KV connector. Each connector has its own keys for addresses
// and files, so every key is refused except localOptions.
var connectorFields = []string{"kv_transfer_params", "ec_transfer_params"}

// lmcacheOption stands for all keys that begin with it and a dot.
const lmcacheOption = "lmcache"

var localOptions = []string{lmcacheOption, "cached_token_stats", "max_load_tokens", "max_offload_tokens", "prompt_token_ids"}

// requestObjects hold the fields of a request. The second is that of SGLang's /vertex_generate.
var requestObjects = []string{"", "parameters."}

// optionObjects are the objects within a request whose members engines read like top-level fields.
var optionObjects = []string{
	"", "vllm_xargs.", "sampling_params.extra_args.",
	"custom_params.", "sampling_params.custom_params.", "sampling_params.[].custom_params.",
}

// rule says what a value at a path means.
type rule struct {
	kind  ruleKind
	field string
}

type ruleKind int

const (
	harmless ruleKind = iota
	namesPeer
	connectorObject
	extraKey
	priority
)

// screenRules is indexed by the labels of paths.
var screenedPaths, screenRules = compileRules()

func compileRules() (*Paths, []rule) {
	labels := map[string]int{}
	rules := []rule{{}}
	add := func(path string, kind ruleKind, field string) {
		labels[path] = len(rules)
		rules = append(rules, rule{kind, field})
	}
	for _, request := range requestObjects {
		add(request+"extra_key", extraKey, "")
		add(request+"priority", priority, "")
		for _, options := range optionObjects {
			for _, field := range peerFields {
				add(request+options+field, namesPeer, field)
			}
			for _, field := range connectorFields {
				path := request + options + field
				add(path, connectorObject, field)
				add(path+"."+otherMember, namesPeer, field)
				for _, option := range localOptions {
					add(path+"."+option, harmless, "")
				}
			}
		}
	}
	return NewPaths(labels), rules
}

// canonicalKey returns a key without escapes and in lower case. Case is ignored because Go's JSON parser, which a
// sidecar uses, ignores it too.
func canonicalKey(written []byte) string {
	key := string(written)
	if strings.Contains(key, `\`) {
		key = gjson.Parse(`"` + key + `"`).Str
	}
	key = strings.ToLower(strings.ToUpper(key)) // ſ and K are other cases of s and k
	if strings.HasPrefix(key, lmcacheOption+".") {
		return lmcacheOption
	}
	return key
}

// Priority says what a body has in the engines' field "priority". Of several values, the last kind in this list counts.
type Priority int

// The kinds of priority.
const (
	NoPriority       Priority = iota
	UnsignedPriority          // a whole number from 0 on
	OtherPriority             // a negative number, or another value, which Python may convert to one
)

func priorityOf(kind Kind, text []byte) Priority {
	if kind == Literal && string(text) == "null" {
		return NoPriority
	}
	if _, unsigned := parseCount(text); unsigned && kind == Literal {
		return UnsignedPriority
	}
	return OtherPriority
}

// Findings is what a body has shown so far.
type Findings struct {
	Peer     string // the first field that names a peer; "" = none
	Priority Priority
	ExtraKey bool // the body has SGLang's extra_key
	Wide     bool // the body is JSON in UTF-16 or UTF-32, which Python reads and Screen does not
}

// Screen reads a request body that is written to it in chunks. It finds the fields by which a client could make an
// engine call a peer, use a cache namespace that the engine's events do not name, or serve the client first.
//
// Screen accepts more than strict JSON, because Python's parser does, and it reads every occurrence of a repeated
// key. An engine therefore cannot read a field that Screen has missed.
type Screen struct {
	Findings
	format  format
	sawZero bool
	scanner JSON
}

type format int

const (
	undecided format = iota // only white space and a byte order mark so far
	opened                  // the first brace was the last byte
	other
	object
)

// Write implements io.Writer. It never fails.
func (b *Screen) Write(chunk []byte) (int, error) {
	rest := chunk
	for len(rest) > 0 && b.format < other {
		rest = b.readOpening(rest)
	}
	if b.format == object {
		b.scanner.Write(rest, screenedPaths, (*screenVisitor)(&b.Findings))
	}
	return len(chunk), nil
}

// readOpening reads one of the first bytes, which decide on the body's format. In UTF-16 and UTF-32, a zero byte
// precedes or follows the first brace.
func (b *Screen) readOpening(text []byte) (rest []byte) {
	c := text[0]
	b.sawZero = b.sawZero || c == 0
	switch {
	case b.format == opened:
		b.format = object
		b.Wide = b.sawZero
		return text
	case c == '{':
		b.format = opened
		b.scanner.Key = canonicalKey
		b.scanner.Write(text[:1], screenedPaths, (*screenVisitor)(&b.Findings))
	case strings.IndexByte(" \t\r\n\x00\xef\xbb\xbf\xfe\xff", c) < 0:
		b.format = other
	}
	return text[1:]
}

type screenVisitor Findings

func (v *screenVisitor) Value(label int, kind Kind, text []byte) {
	unset := kind == Literal && (string(text) == "null" || string(text) == "false")
	switch r := screenRules[label]; {
	case r.kind == priority:
		v.Priority = max(v.Priority, priorityOf(kind, text))
	case unset, r.kind == harmless:
	case r.kind == extraKey:
		v.ExtraKey = v.ExtraKey || kind != String || len(text) > 0
	case r.kind == connectorObject && kind == Object:
	case v.Peer == "":
		v.Peer = r.field
	}
}

func (*screenVisitor) End() {}

// Form screens the fields of a multipart body, each as the member of an object.
func (b *Screen) Form(contentType string, data []byte) error {
	_, params, _ := mime.ParseMediaType(contentType) // without a boundary, the first part fails
	form := multipart.NewReader(bytes.NewReader(data), params["boundary"])
	chunk := make([]byte, 4<<10)
	for {
		part, err := form.NextRawPart()
		if err == io.EOF { // a wrapped io.EOF means that the form is cut off
			return nil
		} else if err != nil {
			return err
		}
		if part.FileName() != "" {
			continue
		}
		_, disposition, _ := mime.ParseMediaType(part.Header.Get("Content-Disposition")) // Python reads the name from any type of disposition
		field := Screen{Findings: b.Findings}
		_, _ = field.Write(append(gjson.AppendJSONString([]byte("{"), disposition["name"]), ':'))
		if _, err := io.CopyBuffer(&field, part, chunk); err != nil {
			return err
		}
		_, _ = field.Write([]byte("}"))
		b.Peer = field.Peer
	}
}
