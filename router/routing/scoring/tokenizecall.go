package scoring

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// tokenize has this server tokenize a job. It prefers the engine's render route, which runs the same code as the
// inference route and so gives the same tokens. Otherwise it falls back on /tokenize.
func (e *tokenizerState) tokenize(ctx context.Context, job Job) (engineapi.Tokens, error) {
	server := e.API(job.Authorization)
	f := job.Fields
	server.Reserve = job.Reserve
	name := job.Model.Base
	if !e.Lists(name) { // a worker may be registered under a name that its engine does not serve
		name = cmp.Or(e.BaseModel().ID, name)
	}
	if absent, _ := e.get(job.Path); !absent && job.Path != request.GeneratePath {
		tokens, err := server.Render(ctx, job.Path, f.RenderBody(name))
		switch engineapi.StatusOf(err) {
		// vLLM 0.35 responds with 403 unless it has --enable-scale-out.
		case http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented:
			e.set(job.Path, true)
		case http.StatusUnauthorized: // vLLM's key does not guard /tokenize
		default:
			return tokens, err
		}
	}
	withoutTools, err := e.planTokenize(ctx, job, name)
	if err != nil {
		return engineapi.Tokens{}, err
	}
	tokenize := func(f request.Fields) (engineapi.Tokens, error) {
		return server.Tokenize(ctx, f.TokenizeBody(job.Path, name, e.Dialect(), withoutTools))
	}
	tokens, err := tokenize(f)
	if engineapi.StatusOf(err) == http.StatusBadRequest && job.Path == request.ChatPath {
		if short := f.WithShortCallIDs(job.Reserve); short != nil {
			f = short
			tokens, err = tokenize(f)
		}
	}
	if err == nil && job.mayCutToFit(len(tokens.IDs)) {
		job.Fields = e.fit(ctx, job)
	}
	var added request.Added
	cut := job.Needs.Has(request.Truncates) && job.Fields.CutsLeft(len(tokens.IDs)-1)
	if err == nil && cut && f.AddsSpecialTokens(job.Path) {
		added, err = addedTokens(tokens.IDs, f, tokenize)
	}
	if err != nil {
		return engineapi.Tokens{}, err
	}
	return truncated(job, tokens, added)
}

// planTokenize checks that /tokenize can give the tokens that the engine will compute for the job, and returns
// request.ErrNoPrompt if not. It reports whether the request to /tokenize must leave out the tools to get those
// tokens.
func (e *tokenizerState) planTokenize(ctx context.Context, job Job, model string) (withoutTools bool, err error) {
	d := e.Dialect()
	switch {
	case job.Path == request.ResponsesPath || job.Path == request.MessagesPath || job.Fields.HasSuffix(job.Path, d):
		return false, request.ErrNoPrompt
	case job.Path != request.ChatPath || !d.Has(request.TokenizeOmitsOptions):
		return false, nil
	}
	if job.Fields.HasTemplateOptions() && e.isBefore(ctx, job, tokenizesOptions) {
		return false, request.ErrNoPrompt
	}
	server := e.API(job.Authorization)
	if job.Fields.HasResponseFormat() && e.isBefore(ctx, job, tokenizesFormat) {
		ignored, err := e.probe(ignoresFormat, func() (bool, error) { return server.IgnoresResponseFormat(ctx, model) })
		if !ignored {
			return false, cmp.Or[error](err, request.ErrNoPrompt)
		}
	}
	choice := job.Fields.ToolChoice()
	if choice == request.AutoToolChoice {
		return false, nil
	}
	if choice.Type == "none" {
		withoutTools, err = e.probe(excludesTools, func() (bool, error) { return server.ExcludesUnusedTools(ctx, model) })
		if withoutTools || err != nil {
			return withoutTools, err
		}
	}
	asAuto, err := e.probe(choice, func() (bool, error) { return server.RendersAsAuto(ctx, model, choice) })
	if err == nil && !asAuto {
		return false, request.ErrNoPrompt
	}
	return false, err
}

// addedTokens counts the special tokens before and after a prompt's text, by tokenizing the prompt again without
// them.
func addedTokens(tokens []uint32, f request.Fields, tokenize func(request.Fields) (engineapi.Tokens, error)) (request.Added, error) {
	f = maps.Clone(f)
	f["add_special_tokens"] = gjson.Parse("false")
	text, err := tokenize(f)
	if err != nil {
		return request.Added{}, err
	}
	added := len(tokens) - len(text.IDs)
	for before := min(added, maxAddedTokens); before >= 0; before-- {
		if slices.Equal(tokens[before:][:len(text.IDs)], text.IDs) {
			return request.Added{Before: before, After: added - before}, nil
		}
	}
	return request.Added{}, request.ErrNoPrompt
}

func truncated(job Job, tokens engineapi.Tokens, added request.Added) (engineapi.Tokens, error) {
	if !job.Needs.Has(request.Truncates) {
		return tokens, nil
	}
	ids, err := job.Fields.Truncate(tokens.IDs, added, job.Model.Context)
	return engineapi.Tokens{IDs: ids}, err
}

func (job *Job) mayCutToFit(tokens int) bool {
	return job.Needs.Has(request.Truncates) && job.Fields.MayCutToFit(tokens, job.Model.Context)
}

// fit is tokenizerState.fit for a prompt that came as tokens, so that no server has been chosen for it.
func (p *Tokenizers) fit(ctx context.Context, job Job) request.Fields {
	e := p.nextTokenizer(job, nil, short, false)
	if e == nil {
		return job.Fields
	}
	defer e.running.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	return e.fit(ctx, job)
}

// fit returns the job's fields, with the length to which this server's release of vLLM cuts the prompt. The fields
// are unchanged if the server does not state its version.
func (e *tokenizerState) fit(ctx context.Context, job Job) request.Fields {
	fills, err := e.isFrom(ctx, job, fillsContext)
	if err != nil {
		return job.Fields
	}
	return job.Fields.FittedTo(job.Model.Context, fills)
}
