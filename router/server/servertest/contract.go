// Package servertest defines the HTTP contract as a test suite: a table of requests and expected responses that
// every server must pass.
//
//	func TestContract(t *testing.T) { contract.Run(t, site) }
//
// A Site is one node, or several nodes that form one index. The suite drives it through HTTP and through mock
// engines that store and remove blocks. Requests that change no shared state, including rejected ones, go to
// every node, and every response must pass the same checks. Requests that change it go to the nodes in round-robin
// order. Package server's in-memory fake, a standalone node and a five-node cluster all run the same table. The
// subtests run sequentially.
//
// # What it covers
//
//	framework.go   errors in routing and body parsing; body limits; health; peers
//	register.go    registering, unregistering, listing, pausing workers
//	query.go       scores by tokens and by hashes, namespaces, bigram pages, ranks and tiers
//	mooncake.go    Mooncake's dialects, in JSON and msgpack
//	gateways.go    the request sequences of known gateways; top_k and candidates
//	explain.go     explanations and dumps
//
// # What it does not cover
//
// It does not check an index under load (package chaos does), or a node's reports about itself (/metrics,
// /status, /members, /shards).
package servertest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Site is the system under test. It must start empty and serve the /test/ routes.
type Site struct {
	Nodes int
	// Do sends a request to a node, 0 to Nodes-1.
	Do func(t testing.TB, node int, r Request) Answer
	// Endpoint returns the event endpoint of a rank's engine, and its replay endpoint ("" = none).
	Endpoint func(t testing.TB, instance string, rank uint32) (endpoint, replay string)
	// Store makes a registered engine announce that it stored blocks, and Remove that it removed them. Both
	// return once the change is visible on every node.
	Store, Remove func(t testing.TB, b Blocks)
	// Propagation is how long a node may take to reflect a change made through another node; 0 = immediately.
	Propagation time.Duration
}

// Request is one HTTP request.
type Request struct {
	Method, Path, ContentType, Body string
	Header                          [2]string // one more header, name and value
}

// Answer is an HTTP response.
type Answer struct {
	Status int
	Header http.Header
	Body   string
}

// Blocks describes the blocks [From, To) of a prompt in one tier of an engine. The engine must already have
// stored the blocks before From, in any tier.
type Blocks struct {
	Instance   string
	Rank       uint32
	Group      Group
	Tier       indexer.Tier
	From, To   int
	Tokens     []uint32
	Lora, Salt string
	Bigram     bool // EAGLE pages, which each include the first token of the next page
}

// Group is an index group.
type Group struct {
	Model, RoutingGroup string
	BlockSize           int
}

// Locals returns the local hashes of the prompt's first To blocks.
func (b *Blocks) Locals() []uint64 {
	seed := blockhash.NamespaceSeed(b.Lora, b.Salt)
	if b.Bigram {
		return blockhash.Content{Tokens: b.Tokens, BlockSize: b.Group.BlockSize, Window: b.Group.BlockSize + 1}.AppendLocals(nil, seed)[:b.To]
	}
	return blockhash.AppendTokens(nil, b.Tokens, b.Group.BlockSize, seed)[:b.To]
}

// Run runs the whole suite.
func Run(t *testing.T, site Site) {
	s := &suite{Site: site}
	for _, part := range []struct {
		name string
		run  func(*suite)
	}{
		{"framework", (*suite).framework},
		{"body limits", (*suite).limits},
		{"health", (*suite).health},
		{"peers", (*suite).peers},
		{"register", (*suite).register},
		{"endpoints", (*suite).endpoints},
		{"unregister", (*suite).unregister},
		{"workers", (*suite).workers},
		{"listener control", (*suite).listeners},
		{"worked example", (*suite).workedExample},
		{"prompts", (*suite).prompts},
		{"namespaces", (*suite).namespaces},
		{"hashes", (*suite).hashes},
		{"bigram pages", (*suite).bigram},
		{"mooncake draft", (*suite).mooncakeDraft},
		{"mooncake ranks", (*suite).mooncakeRanks},
		{"mooncake long", (*suite).mooncakeLong},
		{"mooncake JSON", (*suite).mooncakeJSON},
		{"mooncake msgpack", (*suite).mooncakeMsgpack},
		{"restarted conductor clients", (*suite).conductorClients},
		{"conductor reasons", (*suite).conductorReasons},
		{"limited queries", (*suite).limitedQueries},
		{"explain", (*suite).explain},
		{"explain forms", (*suite).explainForms},
		{"dump", (*suite).dump},
	} {
		t.Run(part.name, func(t *testing.T) {
			s.T = t
			part.run(s)
		})
	}
}

// suite is the state of one Run.
type suite struct {
	Site
	*testing.T     // the running subtest
	turn       int // counts changes, to choose the node for the next one
}

// check validates a response. It describes the mismatch, or returns "" if there is none.
type check func(a Answer) string

// expectAll sends a request that changes no shared state to every node. It retries each for up to Site.Propagation.
func (s *suite) expectAll(r Request, checks ...check) {
	s.Helper()
	for node := range s.Nodes {
		deadline := time.Now().Add(s.Propagation)
		for {
			problem, a := s.once(node, r, checks)
			if problem == "" {
				break
			}
			if !time.Now().Before(deadline) {
				s.Errorf("node %d, %s %s %.300s: %s\n%d %.2000s", node, r.Method, r.Path, r.Body, problem, a.Status, a.Body)
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// change sends a request once, to the next node in round-robin order.
func (s *suite) change(r Request, checks ...check) {
	s.Helper()
	node := s.turn % s.Nodes
	s.turn++
	if problem, a := s.once(node, r, checks); problem != "" {
		s.Fatalf("node %d, %s %s %.300s: %s\n%d %.2000s", node, r.Method, r.Path, r.Body, problem, a.Status, a.Body)
	}
}

func (s *suite) once(node int, r Request, checks []check) (string, Answer) {
	a := s.Do(s.T, node, r)
	for _, c := range checks {
		if problem := c(a); problem != "" {
			return problem, a
		}
	}
	return "", a
}

func get(path string) Request { return Request{Method: "GET", Path: path} }

func post(path, body string) Request {
	return Request{Method: "POST", Path: path, ContentType: "application/json", Body: body}
}

// status expects a status code and a substring of the body.
func status(code int, part string) check {
	return func(a Answer) string {
		if a.Status != code || !strings.Contains(a.Body, part) {
			return fmt.Sprintf("want %d with %q", code, part)
		}
		return ""
	}
}

// is expects a status code and a whole body. A body that begins with { or [ is compared as JSON.
func is(code int, body string) check {
	return func(a Answer) string {
		switch {
		case a.Status != code:
			return fmt.Sprintf("want %d %s", code, body)
		case body == "" || body[0] != '{' && body[0] != '[':
			if a.Body != body {
				return fmt.Sprintf("want %d %q", code, body)
			}
			return ""
		case a.Header.Get("Content-Type") != "application/json":
			return fmt.Sprintf("content type %q", a.Header.Get("Content-Type"))
		}
		return decoded(body, a.Body, func(want, got any) string {
			if d := cmp.Diff(want, got); d != "" {
				return "body (-want +got):\n" + d
			}
			return ""
		})
	}
}

// either expects one of two checks to pass.
func either(first, second check) check {
	return func(a Answer) string {
		if second(a) == "" {
			return ""
		}
		return first(a)
	}
}

// has expects a status code and a JSON body with at least the given fields, recursively. Arrays must have the
// same length.
func has(code int, body string) check {
	return func(a Answer) string {
		if a.Status != code {
			return fmt.Sprintf("want %d with %s", code, body)
		}
		return decoded(body, a.Body, func(want, got any) string { return lacks("", want, got) })
	}
}

// decoded parses two JSON bodies and passes them to compare.
func decoded(want, got string, compare func(want, got any) string) string {
	w, err := decode(want)
	if err != nil {
		return fmt.Sprintf("the suite is wrong: %v", err)
	}
	g, err := decode(got)
	if err != nil {
		return err.Error()
	}
	return compare(w, g)
}

func lacks(at string, want, got any) string {
	switch w := want.(type) {
	case map[string]any:
		g, ok := got.(map[string]any)
		if !ok {
			return fmt.Sprintf("%s: %v is no object", at, got)
		}
		for k, v := range w {
			if _, ok := g[k]; !ok {
				return fmt.Sprintf("%s lacks %q", at, k)
			}
			if p := lacks(at+"/"+k, v, g[k]); p != "" {
				return p
			}
		}
		return ""
	case []any:
		g, ok := got.([]any)
		if !ok || len(g) != len(w) {
			return fmt.Sprintf("%s: %v, want %d elements", at, got, len(w))
		}
		for i := range w {
			if p := lacks(fmt.Sprintf("%s/%d", at, i), w[i], g[i]); p != "" {
				return p
			}
		}
		return ""
	}
	if want != got {
		return fmt.Sprintf("%s: %v, want %v", at, got, want)
	}
	return ""
}

// decode parses JSON and keeps numbers as text, so that uint64 values compare exactly.
func decode(text string) (any, error) {
	dec := json.NewDecoder(bytes.NewReader([]byte(text)))
	dec.UseNumber()
	var v any
	if err := dec.Decode(&v); err != nil {
		return nil, fmt.Errorf("not JSON: %w", err)
	}
	return v, nil
}

// list formats numbers as a JSON array without the brackets.
func list[N uint32 | uint64 | int64](v []N) string {
	return strings.Trim(strings.ReplaceAll(fmt.Sprint(v), " ", ","), "[]")
}

// prompt returns n tokens. Prompts with different values of first differ in their first block.
func prompt(first uint32, n int) []uint32 {
	out := make([]uint32, n)
	for i := range out {
		out[i] = first<<8 + uint32(i*7)
	}
	return out
}

// worker registers a rank in Dynamo's dialect.
func (s *suite) worker(g Group, instance string, rank uint32) {
	s.Helper()
	endpoint, replay := s.Endpoint(s.T, instance, rank)
	body := map[string]any{"instance_id": instance, "dp_rank": rank, "endpoint": endpoint, "model_name": g.Model, "block_size": g.BlockSize}
	if replay != "" {
		body["replay_endpoint"] = replay
	}
	if g.RoutingGroup != "" {
		body["routing_group"] = g.RoutingGroup
	}
	raw, err := json.Marshal(body)
	if err != nil {
		s.Fatal(err)
	}
	s.change(post("/register", string(raw)), is(201, `{"status":"ok"}`))
}

// store makes an engine store the blocks [from, to) of a prompt.
func (s *suite) store(g Group, instance string, rank uint32, tier indexer.Tier, tokens []uint32, from, to int) {
	s.Helper()
	s.Store(s.T, Blocks{Instance: instance, Rank: rank, Group: g, Tier: tier, Tokens: tokens, From: from, To: to})
}
