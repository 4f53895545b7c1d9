package routing

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// Some of what an engine receives depends on which rank was chosen, and so differs between the attempts of one request.
// The attempt says what that is: Headers for the front end to set, and members that Call.Next adds to the JSON body.

// Header is a request header that the router controls. An empty Value means that the header must be removed, because a
// client must not set it either.
type Header struct{ Name, Value string }

// Headers returns the headers that the front end must set or remove when it forwards the attempt.
func (a *Attempt) Headers() []Header {
	return append([]Header{{upstream.RankHeader, a.target.RankHeader}}, a.traceHeaders()...)
}

// members returns the top-level members that the attempt's body must have besides its source, with their values as
// JSON. It returns nil if there are none.
func (a *Attempt) members() map[string]string {
	// SGLang's /generate ignores the rank header. A batch has no scores, so its engine may spread it over all ranks.
	r := a.route
	if r.path == request.GeneratePath && r.work.Batch <= 1 && a.target.RankHeader != "" {
		return map[string]string{"routed_dp_rank": a.target.RankHeader}
	}
	return nil
}

// addMembers sets the attempt's members and its source in the body. A member that only an earlier attempt needed becomes
// null, and its source is removed, so that a retry does not carry what was meant for another engine.
func (c *Call) addMembers(attempt *Attempt) *request.Error {
	wanted := attempt.members()
	source := attempt.booking.Source
	if wanted == nil && source == nil && c.addedMembers == nil {
		return nil
	}
	members := map[string]string{}
	for _, name := range c.addedMembers {
		members[name] = "null"
	}
	maps.Copy(members, wanted)
	content, _ := c.body.Bytes() // the front end reports a body that is no longer held
	fields, _ := request.Parse(content)
	switch {
	case source != nil:
		members[request.TransferField] = fields.TransferParams(source.Peer.Source)
	case members[request.TransferField] != "":
		members[request.TransferField] = fields.TransferParams(request.Source{})
	}
	changed := request.WithMembers(content, members)
	if changed == nil {
		return nil
	}
	refusal := c.rewrite(c.body, changed)
	if refusal != nil && wanted == nil && c.addedMembers == nil { // without memory for the new body, the request loses only its pull
		attempt.booking.DropSource()
		attempt.predicted = attempt.scored.Predict(&attempt.route.request, attempt.booking)
		return nil
	}
	c.addedMembers = slices.Collect(maps.Keys(members))
	return refusal
}
