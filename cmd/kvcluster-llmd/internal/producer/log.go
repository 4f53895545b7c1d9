package producer

import (
	"context"
	"log/slog"

	"github.com/go-logr/logr"
)

// zapWarning is the verbosity that llm-d's logger, which is zap, writes as a warning.
const zapWarning = -1

// NewLogger returns a logger that writes to llm-d's. logr alone would write warnings as INFO.
func NewLogger(to logr.Logger) *slog.Logger {
	return slog.New(warningHandler{logr.ToSlogHandler(to), to.GetSink()})
}

type warningHandler struct {
	slog.Handler
	sink logr.LogSink
}

func (h warningHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level != slog.LevelWarn {
		return h.Handler.Handle(ctx, r)
	}
	var pairs []any
	for a := range r.Attrs {
		pairs = append(pairs, a.Key, a.Value.Any())
	}
	h.sink.Info(zapWarning, r.Message, pairs...)
	return nil
}
