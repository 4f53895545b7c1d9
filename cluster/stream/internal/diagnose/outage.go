package diagnose

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// connectGrace is how long a connection may take before the status blames the engine.
const connectGrace = 5 * time.Second

// Outage decides whether the engine is to blame for a source's missing connection. An overloaded node loses
// connections to live engines, and is slow to open new ones. The zero value blames the engine.
type Outage struct {
	grace admission.Deadline
}

// Excuse gives this node connectGrace to connect, before the status blames the engine.
func (o *Outage) Excuse(now time.Time) { o.grace = admission.NewDeadline(now, connectGrace) }

// Excused reports whether the time that Excuse has given is still running.
func (o *Outage) Excused() bool { return o.grace.Set() }

// Tick reports whether the excuse ends now. Time under overload does not count.
func (o *Outage) Tick(now time.Time, overloaded bool) (ended bool) {
	ended = o.grace.Expired(now, overloaded)
	if ended {
		*o = Outage{}
	}
	return ended
}

// The values of Diagnosis.ErrorKind, which are those of api.Listener.ErrorKind. The usual remedy for a failed
// connection is to start the engine or to correct its address. These causes need another remedy, or show which part of
// the address is wrong.
const (
	WrongSocket = "wrong_socket"
	UnknownHost = "unknown_host"
	OpenFiles   = "open_files"
	IndexFailed = "index_failed"
)

// Failure is why a socket's attempts to connect fail. The zero value is no failure.
type Failure struct {
	Err  error
	Kind string // see Diagnosis.ErrorKind
	at   time.Time
}

// Note records a failed attempt, and reports whether Err has changed. An error replaces one of the same kind only after
// MessageLifetime. Two such errors may alternate, and routers reload a worker whenever its error changes.
func (f *Failure) Note(err error, kind string, now time.Time) (changed bool) {
	if f.Err != nil && kind == f.Kind && now.Sub(f.at) < MessageLifetime {
		return false
	}
	*f = Failure{Err: err, Kind: kind, at: now}
	return true
}

// after returns a symptom, followed by the cause if one is known.
func (f Failure) after(symptom string) string {
	if f.Err == nil {
		return symptom
	}
	return symptom + ": " + f.Err.Error()
}
