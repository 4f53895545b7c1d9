package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

const leaveRemedy = "start kvcluster dynamo, or run kvcluster switch --to dynamo while Dynamo's indexer works"

// leave steps on until discovery has been in order for the drain time, because a query server that stops at the same
// time may hand its records here. It returns an error if the traffic could not be handed over.
func (a *announcer) leave(ctx context.Context) error {
	deadline := time.Now().Add(a.cfg.HandOverTimeout)
	a.awaitSuccessors(ctx)
	began := time.Now()
	a.stopping = true
	a.publishStop()
	defer a.publishStop()
	if len(a.groups) == 0 {
		return nil
	}
	served := map[string]bool{}
	a.noteServed(served)
	for range deadPings { // so that no record goes to an indexer that has just failed
		a.pinger.round(ctx, a.fleet.Load(), 0)
	}
	var failure error
	for unsettled := began; ; time.Sleep(surveyEvery) {
		a.resurvey()
		settled, err := a.step(ctx, time.Now())
		holds := a.noteServed(served)
		a.publishStop()
		limit := writeTimeout
		if len(served) > 0 {
			limit = deadline.Sub(began)
		}
		previous := failure
		failure = nil
		if !settled || holds {
			unsettled = time.Now()
			failure = cmp.Or(err, a.table.Snapshot().Err, errors.New("the records have not settled"))
		}
		if err != nil && len(served) > 0 && fmt.Sprint(previous) != err.Error() {
			a.log.Warn("cannot hand over the traffic yet, so this query server keeps serving", "error", err, "limit", a.cfg.HandOverTimeout)
		}
		if failure == nil && time.Since(unsettled) >= a.cfg.Drain || time.Since(began) >= limit+a.cfg.Drain {
			break
		}
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if err := a.backend.Announce(ctx, a.table, nil, nil); err != nil {
		a.log.Warn("cannot withdraw from Dynamo's discovery; another query server removes the records, or they expire", "error", err)
	}
	return a.outcome(served, failure)
}

// awaitSuccessors delays a stop while this query server is queried, and another is not yet known to be queried or
// locked out. Afterwards it could no longer take that one's record. Half of the time is left for the hand-over.
func (a *announcer) awaitSuccessors(ctx context.Context) {
	undecided := func(s *condition) bool { return s.undecided && time.Since(s.lastServed) < starveAfter }
	for began := time.Now(); len(a.groups) > 0 && time.Since(began) < a.cfg.HandOverTimeout/2; time.Sleep(surveyEvery) {
		a.resurvey()
		if _, err := a.step(ctx, time.Now()); err != nil || !slices.ContainsFunc(slices.Collect(maps.Values(a.groups)), undecided) {
			return
		}
	}
}

// noteServed adds the groups in which this query server holds a record, and reports whether there is any.
func (a *announcer) noteServed(served map[string]bool) (holds bool) {
	for group, s := range a.groups {
		if s.announced {
			served[group] = true
			holds = true
		}
	}
	return holds
}

// outcome returns an error for each group whose requests fail although there was a way back. Without one, the stop of
// the last query server is the end of the deployment, and no error.
func (a *announcer) outcome(served map[string]bool, failure error) (err error) {
	fleet := a.fleet.Load()
	suspected := func(e entry) bool { return e.theirs() && a.pinger.peers()[e.process()].health() == suspect }
	for _, group := range slices.Sorted(maps.Keys(served)) {
		if a.groups[group] == nil { // it has had no workers for long
			continue
		}
		x := a.situation(fleet, group)
		cause := cmp.Or(a.failure(x, false), a.firstDoubt(filter(x.records, suspected)))
		switch {
		case !fleet.groups[group].queried():
		case failure != nil && (a.groups[group].announced || cause != ""):
			err = errors.Join(err, fmt.Errorf("cannot hand over the queries of %.80q, so its requests fail: %v; %s", group, failure, leaveRemedy))
		case cause != "" && (a.cfg.Shadow || slices.ContainsFunc(x.fallbacks, func(e entry) bool { return !x.isDead(e) })):
			err = errors.Join(err, fmt.Errorf("cannot return the queries of %.80q to a working indexer: %s; %s", group, cause, leaveRemedy))
		case cause != "" || a.firstDoubt(x.records) != "":
			a.log.Warn("the requests of a Dynamo component may fail from now on: "+cmp.Or(cause, a.firstDoubt(x.records))+"; "+leaveRemedy, "routing_group", group)
		}
	}
	return err
}
