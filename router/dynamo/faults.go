package dynamo

import (
	"fmt"
	"log/slog"
	"sync"
	"time"
)

// faultKind is a place where something can go wrong. Earlier kinds are likelier to be the cause of later ones.
type faultKind int

const (
	faultDiscovery faultKind = iota
	faultAnnounce
	faultLease
	faultRequest
	faultRecords
	faultRegister
	faultAbsent
	faultQuery
	faultPeer
	faultInexact
	faultKinds
)

const (
	// faultAfter is how long a condition must last to count. The records of a worker appear one at a time.
	faultAfter = 5 * time.Second
	// faultShownFor is how long a single failure is shown, and how often a fault is logged.
	faultShownFor = time.Minute
)

// faults holds the latest fault of each kind. It is safe for concurrent use.
type faults struct {
	log *slog.Logger

	mu    sync.Mutex // guards kinds
	kinds [faultKinds]struct {
		text        string
		from, until time.Time // when it is shown
		logged      time.Time
	}
}

// note records a single failure.
func (f *faults) note(kind faultKind, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	k, now := &f.kinds[kind], time.Now()
	k.text, k.from, k.until = fmt.Sprintf(format, args...), now, now.Add(faultShownFor)
	f.logLocked(kind, now)
}

// set records whether an operation that is repeated has failed.
func (f *faults) set(kind faultKind, err error, what string) {
	if err == nil {
		f.setText(kind, "")
	} else {
		f.setText(kind, what+": "+err.Error())
	}
}

// setText records a condition that is checked repeatedly; "" = it has ended.
func (f *faults) setText(kind faultKind, text string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	k, now := &f.kinds[kind], time.Now()
	if k.text == "" {
		k.from = now.Add(faultAfter)
	}
	k.text, k.until = text, now.Add(faultShownFor)
	f.logLocked(kind, now)
}

func (f *faults) logLocked(kind faultKind, now time.Time) {
	if k := &f.kinds[kind]; k.text != "" && !now.Before(k.from) && now.Sub(k.logged) >= faultShownFor {
		k.logged = now
		f.log.Warn(k.text)
	}
}

// first returns the current fault of the earliest kind, or "".
func (f *faults) first() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	for _, k := range f.kinds {
		if k.text != "" && !now.Before(k.from) && now.Before(k.until) {
			return k.text
		}
	}
	return ""
}
