package upstream

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
)

// maxFormerNames bounds the base models that are remembered of one URL.
const maxFormerNames = 64

// names holds what an engine calls its base model now, and has called its base models before.
type names struct {
	own    atomic.Pointer[ownName]  // nil = the engine must be asked
	former atomic.Pointer[[]string] // the names in earlier model lists; the latest is last
}

// ownName caches the result of engineapi.Engine.OwnName for a listed name. SGLang's response waits for its
// scheduler, so the engine is asked again only if its list changes.
type ownName struct{ listed, own string }

// doubtOwnName has an engine that may have restarted asked again, if its own name is not the listed one. It may now
// have been started with its updated weights, and so be named after them. Any other change shows in the list.
func (e *Engine) doubtOwnName() {
	if name := e.names.own.Load(); name != nil && name.own != name.listed {
		e.names.own.Store(nil)
	}
}

// underOwnName gives the base model of a list the name with which the engine was started.
func (e *Engine) underOwnName(ctx context.Context, cards []engineapi.Model) ([]engineapi.Model, error) {
	listed := engineapi.BaseModel(cards)
	name := e.names.own.Load()
	if name == nil || name.listed != listed {
		own, err := e.ownAPI().OwnName(ctx, cards)
		if err != nil {
			return nil, err
		}
		name = &ownName{listed, own}
		e.names.own.Store(name)
	}
	return engineapi.Renamed(cards, name.own), nil
}

// rememberNames keeps the base models of a list that is about to be replaced.
func (e *Engine) rememberNames(cards []engineapi.Model) {
	added := engineapi.BaseNames(cards)
	former := slices.DeleteFunc(slices.Clone(e.formerNames()), func(name string) bool { return slices.Contains(added, name) })
	former = append(former, added...)
	former = former[max(len(former)-maxFormerNames, 0):]
	e.names.former.Store(&former)
}

func (e *Engine) formerNames() []string {
	if former := e.names.former.Load(); former != nil {
		return *former
	}
	return nil
}

// Abandoned reports whether the engine no longer serves a worker's model. The argument recordedName is the
// engine's own name for that model at the registration, or "". Without a recorded name, a model that the engine
// has never listed is taken for an alias, and so is not abandoned.
func (e *Engine) Abandoned(model, recordedName string) bool {
	current := engineapi.BaseNames(e.Models())
	if len(current) == 0 || engineapi.Serves(current, model, recordedName) {
		return false
	}
	return recordedName != "" || slices.Contains(e.formerNames(), model)
}
