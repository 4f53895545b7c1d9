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

// Excuse gives this node time to connect.
func (o *Outage) Excuse(now time.Time) { o.grace = admission.NewDeadline(now, connectGrace) }

// Excused reports whether that time lasts.
func (o *Outage) Excused() bool { return o.grace.Set() }

// Tick reports whether the excuse ends now. Time under overload does not count.
func (o *Outage) Tick(now time.Time, overloaded bool) (ended bool) {
	ended = o.grace.Expired(now, overloaded)
	if ended {
		*o = Outage{}
	}
	return ended
}
