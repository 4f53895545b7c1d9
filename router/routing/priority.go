package routing

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/tenancy"
)

// Engines have priorities of their own, by which a client could overtake or preempt other tenants after the router's
// queue. Only a request of high priority passes them on as they are. Any other request keeps a value only if that
// cannot put it before a request without one:
//
//	vLLM    A lower number goes first, and the default is 0. So a number from 0 on stays.
//	SGLang  A higher number goes first, or a lower one by a flag, and the default is last. So no number stays.

// sglangPriorityHeader replaces the field "priority" in SGLang.
const sglangPriorityHeader = "x-override-priority"

var errFixedPriority = request.NewError(http.StatusBadRequest, "priority_not_allowed",
	"this client may not set the engine's priority, and the router cannot remove it behind this gateway; omit the field priority")

// readTerms sets what the headers say about the call's turn in the queue.
func (c *Call) readTerms(header tenancy.Header) {
	core := c.front.core
	var invalid string
	c.terms, invalid = core.tenants.Terms(c.began, header)
	if invalid != "" {
		core.warn("ignoring an unknown value of the header "+invalid+"; see docs/sharing.md for the values", "tenant", c.terms.Tenant)
	}
	if c.setsEnginePriority() {
		return
	}
	if header(http.CanonicalHeaderKey(sglangPriorityHeader)) != nil {
		c.priorityHeaders = append(c.priorityHeaders, sglangPriorityHeader)
	}
	if slices.ContainsFunc(header(tenancy.VLLMPriorityHeader), mayLeadInVLLM) {
		c.priorityHeaders = append(c.priorityHeaders, strings.ToLower(tenancy.VLLMPriorityHeader))
	}
}

func mayLeadInVLLM(value string) bool {
	_, err := strconv.ParseUint(value, 10, 31)
	return err != nil
}

// setsEnginePriority reports whether the request may give the engine any priority.
func (c *Call) setsEnginePriority() bool { return c.terms.Priority >= queue.High }

// exceedsPriority reports whether a body with such a field must not reach the engines of the call's route.
func (c *Call) exceedsPriority(found scan.Priority) bool {
	if found == scan.NoPriority || c.setsEnginePriority() {
		return false
	}
	return found == scan.OtherPriority || c.routed == nil || c.routed.dialects.Has(request.AnyPriorityMayLead)
}

// capPriority removes the field "priority" from a routed body that may not have it.
func (c *Call) capPriority() *request.Error {
	if !c.exceedsPriority(c.bodyPriority) {
		return nil
	}
	if c.route == "" { // a gateway that passes no path on also ignores a changed body
		return errFixedPriority
	}
	content, _ := c.body.Bytes() // only a body marked as sent is evicted
	capped, err := request.WithoutPriority(content)
	if err != nil {
		return request.NewError(http.StatusBadRequest, "invalid_body", "cannot read a request body with a priority: %.200q; correct it, or omit that field", err)
	}
	return c.rewrite(c.body, capped)
}
