package server

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// pauseListener serves POST /test/pause_listener.
func (c *call) pauseListener() error {
	return c.control("paused", c.router.cluster.PauseStream, StreamPending, StreamActive)
}

// resumeListener serves POST /test/resume_listener.
func (c *call) resumeListener() error {
	return c.control("resumed", c.router.cluster.ResumeStream, StreamPaused, StreamFailed)
}

// control applies do to the requested stream if it is in one of the states from. done is the action's past
// participle, for the error text.
func (c *call) control(done string, do func(context.Context, string, uint32) error, from ...StreamState) error {
	q, err := c.parse(query.ListenerBody, false)
	if err != nil {
		return err
	}
	instance, number, err := q.Listener()
	if err != nil {
		return err
	}
	if err := c.requireRightTo(instance); err != nil {
		return err
	}
	w, ok := c.router.cluster.View().Worker(instance)
	if !ok {
		return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("instance %s not found", instance)}
	}
	for _, rank := range w.Ranks {
		if rank.Rank != number {
			continue
		}
		if s := c.router.streamsByRank().state(w.Name, rank.Rank); !slices.Contains(from, s) {
			return &apiError{
				status: http.StatusConflict,
				text:   fmt.Sprintf("instance %s dp_rank %d cannot be %s from status %s", instance, number, done, s),
			}
		}
		if err := do(c.r.Context(), instance, number); err != nil {
			return err
		}
		return c.ok(http.StatusOK)
	}
	return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("instance %s dp_rank %d not found", instance, number)}
}
