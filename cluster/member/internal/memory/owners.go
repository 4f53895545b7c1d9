package memory

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/report"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// minPollInterval is the least time between two polls.
	minPollInterval = 250 * time.Millisecond
	// pollValid is how long the result of a poll holds.
	pollValid = 3 * time.Second
)

// Owners polls the memory of the other owners, while this node loads dumps or waits to request dropped blocks.
// It is safe for concurrent use.
type Owners struct {
	peers    *peers.Directory
	reporter *report.Reporter
	wanted   chan struct{} // holds one request for a poll
	latest   atomic.Pointer[poll]
}

type poll struct {
	began    time.Time
	usages   []budget.Usage
	complete bool // every live owner responded
}

// NewOwners returns an Owners that knows nothing until Run.
func NewOwners(directory *peers.Directory, reporter *report.Reporter) *Owners {
	return &Owners{peers: directory, reporter: reporter, wanted: make(chan struct{}, 1)}
}

// Usage implements stream.Deps.OwnersUsage. Each call requests a poll.
func (o *Owners) Usage() (_ []budget.Usage, known bool) {
	select {
	case o.wanted <- struct{}{}:
	default:
	}
	if p := o.latest.Load(); p != nil && time.Since(p.began) < pollValid {
		return p.usages, p.complete
	}
	return nil, false
}

// Run makes the requested polls until ctx is done.
func (o *Owners) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-o.wanted:
		}
		o.latest.Store(o.poll(ctx, o.peers.View()))
		transport.Sleep(ctx, minPollInterval)
	}
}

func (o *Owners) poll(ctx context.Context, v *state.View) *poll {
	ctx, cancel := context.WithTimeout(ctx, pollValid/2)
	defer cancel()
	var names []string
	for _, m := range o.peers.Others() {
		if o.peers.Alive(m.Name) && !m.Quarantine.Isolated() && receivesFrames(v, m.Name) {
			names = append(names, m.Name)
		}
	}
	p := &poll{began: time.Now()}
	reports := peers.AskAll(names, func(name string) (report.Report, error) { return o.reporter.Fetch(ctx, name) })
	for _, name := range names {
		p.usages = append(p.usages, reports[name].Memory)
	}
	p.complete = len(reports) == len(names)
	return p
}

func receivesFrames(v *state.View, name string) bool {
	for p := range v.Owners {
		if v.Received(uint32(p), name) != 0 {
			return true
		}
	}
	return false
}
