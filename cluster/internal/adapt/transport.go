package adapt

import (
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Network completes the network to the engines.
func Network(n transport.Network) transport.CompleteNetwork {
	return Or[transport.CompleteNetwork](n, olderNetwork{n})
}

type olderNetwork struct{ transport.Network }

func (olderNetwork) LimitReadAhead(int64) {}

// Loop completes an event loop.
func Loop(l transport.Loop) transport.CompleteLoop {
	return Or[transport.CompleteLoop](l, &olderLoop{
		Loop:           l,
		BacklogLoop:    Or[transport.BacklogLoop](l, unmeasured{}),
		CongestionLoop: Or[transport.CongestionLoop](l, unmeasured{}),
		PacedLoop:      Or[transport.PacedLoop](l, unmeasured{}),
	})
}

type olderLoop struct {
	transport.Loop
	transport.BacklogLoop
	transport.CongestionLoop
	transport.PacedLoop
}

// unmeasured stands in for a loop that neither measures its load nor reacts to it.
type unmeasured struct{}

func (unmeasured) OnBacklog(func([]transport.Backlog)) {}
func (unmeasured) Unreported(time.Time) time.Duration  { return 0 }
func (unmeasured) SetCongested(bool)                   {}
func (unmeasured) SetPace(func() time.Duration)        {}

// Socket completes a connecting subscription.
func Socket(s transport.Socket) transport.CompleteSocket {
	return Or[transport.CompleteSocket](s, olderSocket{s})
}

type olderSocket struct{ transport.Socket }

func (olderSocket) CanPing() bool       { return false }
func (olderSocket) Ping()               {}
func (olderSocket) SetIntake(_, _ bool) {}
