package discovery

import (
	"context"
	"errors"
	"io"
	"net/http"
	"syscall"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
)

// report is an engine's immutable response to one request for its settings.
type report struct {
	engineapi.Description        // without Sources if its events are unusable
	noEvents              string // why they are
	unreported            bool   // it does not say whether it publishes
	down                  bool   // the request failed, and the rest is from an earlier report
}

// describe asks an engine for its settings, or only for its model if its events are unusable.
func describe(ctx context.Context, engine engineapi.Engine) (*report, error) {
	d, err := engine.Describe(ctx)
	if err == nil {
		return &report{Description: d}, nil
	}
	if unavailable(err) {
		return nil, err
	}
	models, listErr := engine.Models(ctx)
	if listErr != nil {
		return nil, listErr
	}
	d = engineapi.Description{Model: engineapi.BaseModel(models)}
	return &report{Description: d, noEvents: err.Error(), unreported: errors.Is(err, engineapi.ErrUnreported)}, nil
}

// unavailable reports whether an error says nothing about the engine's settings.
func unavailable(err error) bool {
	status := engineapi.StatusOf(err)
	cutOff := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	return errors.Is(err, engineapi.ErrNoResponse) || cutOff ||
		status >= http.StatusInternalServerError || status == http.StatusTooManyRequests
}
