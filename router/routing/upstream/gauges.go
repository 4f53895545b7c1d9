package upstream

import (
	"context"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Gauges asks the engine how many requests run and wait on each of its ranks.
func (e *Engine) Gauges() (engineapi.Gauges, error) {
	ctx, cancel := context.WithTimeout(e.Context, e.cfg.ProbeTimeout)
	defer cancel()
	if e.Dialect().Has(request.ReportsLoads) {
		return e.ownAPI().SGLangGauges(ctx)
	}
	return e.ownAPI().VLLMGauges(ctx)
}
