// Package tenancy decides a request's terms in the queue: its tenant, weight, priority and deadline. It is pure.
//
//	tenancy.go  finds the tenant by the API key, or by the name that a trusted gateway gives
//	asks.go     reads the priority and the deadline that a request asks for
//	file.go     parses the operator's file of tenants
//	shares.go   names the tenants that the file does not list, and bounds their number
//
// Any client may lower its priority. Only the file, or a gateway that the file trusts, can raise one or name a tenant.
// No result and no error has a key in it, or anything against which a guessed key could be tested elsewhere.
package tenancy

import (
	"cmp"
	"crypto/sha256"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/queue"
)

// Header returns the values of a request's header, whose name is in canonical form.
type Header func(name string) (values []string)

// first returns the first value that is not empty among some headers.
func (h Header) first(names ...string) string {
	for _, name := range names {
		if value := strings.TrimSpace(cmp.Or(h(name)...)); value != "" {
			return value
		}
	}
	return ""
}

// tenantHeaders are those of llm-d, the Gateway API Inference Extension, smg and Dynamo.
var tenantHeaders = []string{
	"X-Llm-D-Inference-Fairness-Id", "X-Gateway-Inference-Fairness-Id", "X-Smg-Tenant-Id", "X-Dynamo-Meta-Policy-Class",
}

// Tenants knows the tenants of one router. It is safe for concurrent use.
type Tenants struct {
	file   func() *File
	shares *shares
}

// New returns the tenants of a file, which may change at any time. Without a file, the function is nil.
func New(file func() *File) *Tenants {
	if file == nil {
		empty := newFile()
		file = func() *File { return empty }
	}
	return &Tenants{file: file, shares: newShares()}
}

// Terms returns the terms that a request's headers give it. It also returns the name of a header that it has ignored
// for an invalid value, or "". The body can only lower the priority further; see Lower.
func (t *Tenants) Terms(now time.Time, header Header) (terms queue.Terms, invalid string) {
	f := t.file()
	keys := [...]string{bearerKey(header.first("Authorization")), header.first("X-Api-Key")}
	sender := f.holderOf(keys[:])
	name := ""
	if sender.gateway {
		name = header.first(tenantHeaders...)
	}
	named := f.byName[name]
	tenant := cmp.Or(named, sender)
	terms = queue.Terms{Tenant: tenant.name, Listed: true, Weight: tenant.weight, Priority: tenant.priority}
	// An engine checks only Authorization, so X-Api-Key beside it must not make a new tenant.
	key := cmp.Or(keys[:]...)
	switch {
	case name != "" && named == nil: // many gateways use the client's key as the name
		terms.Tenant = t.shares.name(now, "id:", name)
		terms.Listed = false
	case name == "" && key != "" && len(f.byKey) == 0:
		terms.Tenant = t.shares.name(now, "key:", key)
		terms.Listed = false
	}
	asked := readAsks(header, f.objectives)
	highest := tenant.priority
	if sender.gateway {
		highest = min(sender.limit, tenant.limit)
	}
	if asked.priority != noPriority {
		terms.Priority = asked.priority
	}
	terms.Priority = min(terms.Priority, highest)
	terms.Deadline = asked.deadline
	terms.Pace = asked.pace
	return terms, asked.invalid
}

// bearerKey returns the key in a value of Authorization. All spellings that an engine may accept give the same key.
func bearerKey(authorization string) string {
	scheme, key, _ := strings.Cut(authorization, " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return authorization
	}
	return strings.TrimSpace(key)
}

// holderOf returns the tenant that has one of the keys, or the default tenant. Keys are looked up by their digests, so
// that the time of a lookup tells nothing about them.
func (f *File) holderOf(keys []string) *tenant {
	for _, key := range keys {
		if key == "" || len(f.byKey) == 0 {
			continue
		}
		if holder := f.byKey[sha256.Sum256([]byte(key))]; holder != nil {
			return holder
		}
	}
	return f.byName[defaultTenant]
}
