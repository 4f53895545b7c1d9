package control

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/plan"
)

// adaptFuncs builds the missing interfaces from the function fields. Nothing else reads those fields.
func (d *Deps) adaptFuncs() {
	adapter := &funcAdapter{*d}
	if d.Node == nil {
		d.Node = adapter
	}
	if d.Pressure == nil {
		d.Pressure = adapter
	}
	if d.Sizes == nil {
		d.Sizes = adapter
	}
}

// funcAdapter implements Node, Pressure and Sizes. A nil function gives the zero value, which reports no problem.
type funcAdapter struct{ deps Deps }

func (a *funcAdapter) LowSpace() bool              { return call(a.deps.LowSpace) }
func (a *funcAdapter) Stalled() string             { return call(a.deps.Stalled) }
func (a *funcAdapter) Unreached() []string         { return call(a.deps.Unreached) }
func (a *funcAdapter) Relay(member string) string  { return callFor(a.deps.Relay, member) }
func (a *funcAdapter) Intake() Intake              { return call(a.deps.Intake) }
func (a *funcAdapter) Behind() string              { return call(a.deps.Behind) }
func (a *funcAdapter) UnderPressure() bool         { return call(a.deps.Congested) }
func (a *funcAdapter) Slow(member string) bool     { return callFor(a.deps.Slow, member) }
func (a *funcAdapter) Adopting(member string) bool { return callFor(a.deps.Adopting, member) }
func (a *funcAdapter) Cause(member string) string  { return callFor(a.deps.Cause, member) }
func (a *funcAdapter) Loads() *plan.Loads          { return call(a.deps.Loads) }
func (a *funcAdapter) Headroom() *plan.Headroom    { return call(a.deps.Headroom) }

// Weights defaults to equal weights, because nil would stop all rebalancing.
func (a *funcAdapter) Weights() []float64 {
	if a.deps.Weights == nil {
		return slices.Repeat([]float64{1}, len(a.deps.Log.View().Owners))
	}
	return a.deps.Weights()
}

func call[T any](fn func() T) (result T) {
	if fn != nil {
		result = fn()
	}
	return result
}

func callFor[T any](fn func(string) T, member string) (result T) {
	if fn != nil {
		result = fn(member)
	}
	return result
}
