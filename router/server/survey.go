package server

import (
	"context"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// surveyRestPerThousand is the time between two surveys, for every thousand ranks. However many dashboards, scrapes
// and commands poll a node, they then use only a part of one core.
const surveyRestPerThousand = 100 * time.Millisecond

// survey is the state of all streams at one time, for /status, /workers and /metrics. It is immutable.
type survey struct {
	view    *catalog.View
	streams rankStreams
	workers func() []api.Worker
	listing func() ([]byte, error) // the workers as JSON

	made, expires time.Time
}

// surveyor shares surveys among requests. A survey costs time per rank on every node.
type surveyor struct {
	// fresh keeps a survey from requests that arrive after it was made, because their clients derive rates from the
	// time of the response.
	fresh bool
	turn  chan struct{} // capacity 1; its holder may use last
	last  *survey       // nil soon after it has expired
}

func newSurveyor(fresh bool) *surveyor { return &surveyor{fresh: fresh, turn: make(chan struct{}, 1)} }

// survey returns a recent survey that has all registrations so far. If the latest will not do, it waits until that expires.
func (s *surveyor) survey(ctx context.Context, r *Router) (*survey, error) {
	arrived, index := time.Now(), r.cluster.View().Index
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if last := s.last; last != nil {
		current := !arrived.After(last.made) || !s.fresh && arrived.Before(last.expires)
		if current && last.view.Index >= index {
			return last, nil
		}
		select {
		case <-time.After(time.Until(last.expires)):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	next := r.newSurvey()
	s.last = nil
	if rest := time.Until(next.expires); rest > 0 {
		s.last = next
		time.AfterFunc(2*rest, func() { s.forget(next) })
	}
	return next, nil
}

// forget frees a survey's memory.
func (s *surveyor) forget(old *survey) {
	s.turn <- struct{}{}
	if s.last == old {
		s.last = nil
	}
	<-s.turn
}

func (r *Router) newSurvey() *survey {
	all := r.cluster.Streams()
	s := &survey{view: r.cluster.View()}
	s.streams = byRank(all, s.view)
	s.workers = sync.OnceValue(func() []api.Worker { return r.describeCatalog(s.view, s.streams) })
	s.listing = sync.OnceValues(func() ([]byte, error) { return appendJSON(nil, s.workers()) })
	s.made = time.Now()
	s.expires = s.made.Add(time.Duration(len(all)/1000) * surveyRestPerThousand)
	return s
}
