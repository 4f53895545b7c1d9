package tenancy

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const teams = `
tenants:
  chat: {keys: [sk-chat, sk-chat-2], weight: 3, priority: high}
  search: {keys: sk-search, weight: 2.5}
  batch: {keys: [sk-batch], priority: low}
  edge: {keys: [sk-edge], gateway: true}
  partner: {keys: [sk-partner], gateway: true, priority: normal}
objectives:
  premium: high
  sheddable: low
`

var start = time.Unix(1e9, 0)

func tenantsOf(t testing.TB, text string) *Tenants {
	if text == "" {
		return New(nil)
	}
	f, err := ParseFile([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return New(func() *File { return f })
}

// headerOf reads lines of the form "name: value".
func headerOf(lines ...string) Header {
	h := http.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		h.Add(name, value)
	}
	return func(name string) []string { return h[name] }
}

func bearer(key string) string { return "Authorization: Bearer " + key }

var digestInName = regexp.MustCompile(`:[0-9a-f]{8}$`)

func summary(terms queue.Terms, invalid string) string {
	text := fmt.Sprint(digestInName.ReplaceAllString(terms.Tenant, ":*"), " ", terms.Weight, " ", terms.Priority)
	if terms.Deadline+terms.Pace > 0 {
		text += fmt.Sprint(" ", terms.Deadline, " ", terms.Pace)
	}
	return strings.TrimSpace(text + " " + invalid)
}

func TestTermsOfHeaders(t *testing.T) {
	const trustsAll = "tenants: {default: {gateway: true}, batch: {priority: low}}"
	for _, c := range []struct {
		file    string
		headers []string
		want    string
	}{
		{"", nil, "default 1 normal"},
		{"", []string{bearer("a")}, "key:* 1 normal"},
		{"", []string{"x-api-key: a"}, "key:* 1 normal"},
		{"", []string{"x-smg-priority: Bulk"}, "default 1 low"},
		{"", []string{"x-dynamo-request-priority: -3"}, "default 1 low"},
		{"", []string{"x-vllm-priority: 10"}, "default 1 low"},
		{"", []string{"x-llm-d-inference-objective: low"}, "default 1 low"},
		{"", []string{"x-smg-priority: system", "x-dynamo-request-priority: 9", "x-smg-tenant-id: chat"}, "default 1 normal"},
		{"", []string{"x-llm-d-inference-objective: premium"}, "default 1 normal X-Llm-D-Inference-Objective"},

		{"", []string{"x-llm-d-slo-ttft-ms: 1500.5", "x-slo-tpot-ms: 50"}, "default 1 normal 1.5005s 50ms"},
		{"", []string{"x-slo-ttft-ms: 3000", "x-llm-d-inference-ttl: 2s", "x-llm-d-slo-tpot-ms: 20"}, "default 1 normal 2s 20ms"},
		{"", []string{"x-llm-d-inference-ttl: 0s"}, "default 1 normal 1ns 0s"},
		{"", []string{"x-slo-ttft-ms: 0"}, "default 1 normal"},
		{"", []string{"x-slo-ttft-ms: 1e300"}, "default 1 normal 24h0m0s 0s"},
		{"", []string{"x-slo-ttft-ms: NaN"}, "default 1 normal X-Slo-Ttft-Ms"},
		{"", []string{"x-llm-d-inference-ttl: 30"}, "default 1 normal X-Llm-D-Inference-Ttl"},

		{teams, []string{bearer("sk-chat")}, "chat 3 high"},
		{teams, []string{"authorization: bearer  sk-chat-2"}, "chat 3 high"},
		{teams, []string{bearer("the-engines-key"), "x-api-key: sk-search"}, "search 2.5 normal"},
		{teams, []string{bearer("invented")}, "default 1 normal"},
		{teams, []string{bearer("sk-chat"), "x-smg-priority: default"}, "chat 3 normal"},
		{teams, []string{bearer("sk-chat"), "x-gateway-inference-objective: sheddable"}, "chat 3 low"},
		{teams, []string{bearer("sk-batch"), "x-llm-d-inference-objective: premium", "x-smg-tenant-id: chat"}, "batch 1 low"},
		{teams, []string{bearer("sk-search"), "x-dynamo-request-strict-priority: 1"}, "search 2.5 normal"},

		{teams, []string{bearer("sk-edge")}, "edge 1 normal"},
		{teams, []string{bearer("sk-edge"), "x-llm-d-inference-fairness-id: chat"}, "chat 3 high"},
		{teams, []string{bearer("sk-edge"), "x-gateway-inference-fairness-id: search", "x-llm-d-inference-objective: premium"}, "search 2.5 high"},
		{teams, []string{bearer("sk-edge"), "x-smg-tenant-id: batch", "x-smg-priority: system"}, "batch 1 low"},
		{teams, []string{bearer("sk-edge"), "x-dynamo-meta-policy-class: sk-of-a-client", "x-dynamo-request-priority: 1"}, "id:* 1 high"},
		{teams, []string{bearer("sk-edge"), "x-smg-priority: system", "x-smg-priority: bulk"}, "edge 1 low"},
		{teams, []string{bearer("sk-edge"), "x-vllm-priority: -1"}, "edge 1 normal"},
		{teams, []string{bearer("sk-partner"), "x-smg-tenant-id: chat"}, "chat 3 normal"},
		{trustsAll, []string{bearer("a"), "x-smg-priority: interactive"}, "key:* 1 high"},
		{trustsAll, []string{bearer("a"), "x-smg-tenant-id: batch"}, "batch 1 low"},
	} {
		terms, invalid := tenantsOf(t, c.file).Terms(start, headerOf(c.headers...))
		if got := summary(terms, invalid); got != c.want || terms.Listed == strings.Contains(got, ":*") {
			t.Errorf("%q: got %q, listed %v, want %q", c.headers, got, terms.Listed, c.want)
		}
	}
}

func TestBodyOnlyLowersThePriority(t *testing.T) {
	for _, c := range []struct {
		from    queue.Priority
		body    string
		dialect request.Dialect
		want    queue.Priority
	}{
		{queue.High, `{"service_tier":"flex"}`, request.SGLang, queue.Low},
		{queue.High, `{"service_tier":"standard_only"}`, request.VLLM, queue.Normal},
		{queue.High, `{"service_tier":"auto","priority":0}`, request.VLLM, queue.High},
		{queue.Low, `{"service_tier":"default"}`, request.VLLM, queue.Low},
		{queue.Normal, `{"service_tier":"priority","priority":-1,"nvext":{"agent_hints":{"priority":5}}}`, request.VLLM, queue.Normal},
		{queue.Normal, `{"nvext":{"agent_hints":{"priority":-5}}}`, request.SGLang, queue.Low},
		{queue.Normal, `{"priority":10}`, request.VLLM, queue.Low},
		{queue.Normal, `{"priority":10}`, request.VLLM | request.SGLang, queue.Normal},
		{queue.Normal, `not JSON`, request.VLLM, queue.Normal},
	} {
		fields, _ := request.Parse([]byte(c.body))
		if got := Lower(c.from, fields, c.dialect); got != c.want {
			t.Errorf("%s from %v: got %v, want %v", c.body, c.from, got, c.want)
		}
	}
}

func (t *Tenants) nameAt(now time.Time, headers ...string) string {
	terms, _ := t.Terms(now, headerOf(headers...))
	return terms.Tenant
}

func TestOneKeyIsOneTenantWhoseNameDiffersBetweenProcesses(t *testing.T) {
	tenants := New(nil)
	name := tenants.nameAt(start, bearer("a"))
	for _, headers := range [][]string{{"x-api-key: a"}, {"authorization: BEARER   a"}, {bearer("a"), "x-api-key: invented"}} {
		if got := tenants.nameAt(start, headers...); got != name {
			t.Errorf("%q is %s, not %s", headers, got, name)
		}
	}
	if tenants.nameAt(start, bearer("b")) == name || New(nil).nameAt(start, bearer("a")) == name {
		t.Errorf("another key or another process also has %s", name)
	}
}

func TestInventedKeysGetFewShares(t *testing.T) {
	tenants := New(nil)
	tenants.shares.secret = "fixed, so that no two names are equal by chance"
	regular := tenants.nameAt(start, bearer("regular"))
	namesOf := func(keys, requestsEach int) map[string]bool {
		names := map[string]bool{}
		for i := range keys * requestsEach {
			names[tenants.nameAt(start, bearer(fmt.Sprint(requestsEach, "-", i/requestsEach)))] = true
		}
		return names
	}
	if names := namesOf(3*maxCandidates, 1); len(names) != freeShares || !names["key:new"] {
		t.Errorf("a key for each request gives %d shares", len(names))
	}
	if first, second := tenants.nameAt(start, bearer("late")), tenants.nameAt(start, bearer("late")); first != "key:new" || second == first {
		t.Errorf("a client that comes after the flood is %s, and then %s", first, second)
	}
	if names := namesOf(3*maxShares, 2); len(names) > maxShares || len(tenants.shares.lastUsed) != maxShares {
		t.Errorf("reused keys give %d shares, and %d are kept", len(names), len(tenants.shares.lastUsed))
	}
	if got := tenants.nameAt(start, bearer("regular")); got != regular {
		t.Errorf("%s has become %s", regular, got)
	}
	if got := tenants.nameAt(start.Add(shareIdle), bearer("next")); got == "key:new" || len(tenants.shares.lastUsed) != 1 {
		t.Errorf("after the flood, a new key is %s, and %d shares are kept", got, len(tenants.shares.lastUsed))
	}
}

// No headers raise a client above its tenant, or make it another one.
func FuzzTerms(f *testing.F) {
	f.Add("system", "chat", uint16(0xffff))
	f.Add("1e3", "-9223372036854775808", uint16(0x0f0f))
	f.Add("2562047h", "0x1p-1074", uint16(0x5555))
	tenants := tenantsOf(f, teams)
	f.Fuzz(func(t *testing.T, a, b string, choices uint16) {
		headers := []string{bearer("sk-search"), tenantHeaders[int(choices)%len(tenantHeaders)] + ": " + b}
		for i, h := range askHeaders {
			headers = append(headers, h.name+": "+[]string{a, b}[choices>>i&1])
		}
		terms, _ := tenants.Terms(start, headerOf(headers...))
		inRange := min(terms.Deadline, terms.Pace) >= 0 && max(terms.Deadline, terms.Pace) <= maxTime
		if terms.Tenant != "search" || terms.Priority > queue.Normal || terms.Priority < queue.Low || !inRange {
			t.Fatalf("%+v", terms)
		}
	})
}
