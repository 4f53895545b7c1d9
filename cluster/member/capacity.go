package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/internal/budget"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// methodMemory returns a member's budget.Usage. It is called with methodSizes, so that both describe the same blocks.
const methodMemory = "index.memory"

const (
	// The leader measures memory every roomEvery. It does so every urgentRoomEvery while a member is more than half
	// full, and four times as often until a new one has responded.
	roomEvery, urgentRoomEvery = 4 * time.Second, time.Second
	// roomValid excludes a measurement from before this node became the leader.
	roomValid = 2 * (roomEvery + sizesTimeout)
)

func (m *Member) serveMemory(context.Context, string, []byte) ([]byte, error) {
	manager := m.ingest.Load()
	if manager == nil || m.cfg.Ingest.Process != nil && manager.Usage() == (budget.Usage{}) {
		return nil, errors.New("the node is starting")
	}
	u, index := manager.Usage(), m.index.Stats() // a resync may have arrived since u was sampled
	return msgpack.Marshal(u.With(int64(index.UsedBytes())-int64(u.Index), 0))
}

func (m *Member) fetchMemory(ctx context.Context, v *state.View, name string) (u budget.Usage, err error) {
	response, err := m.callMember(ctx, name, methodMemory, m.serveMemory, nil)
	if errors.Is(err, link.ErrMethod) && !v.Supports(state.Protocol11) {
		return u, nil // an older release
	}
	if err == nil {
		err = state.Unmarshal(response, &u)
	}
	return u, err
}

func memoryOf(v *state.View, name string, u budget.Usage, stripes []stripeUsage) plan.Memory {
	out := plan.Memory{Usage: u}
	for _, x := range stripes {
		out.Blocks += x.held
		if p, s := x.key.split(); !v.Received(p, name).Has(s) {
			out.Former += x.held
		}
	}
	return out
}

// room implements control.Deps.Room.
func (m *Member) room() *plan.Room {
	s := m.Sizes(roomEvery)
	switch {
	case s == nil || time.Since(s.At) > roomValid:
		return &plan.Room{}
	case slices.ContainsFunc(m.control.View().Members, func(x state.Member) bool { return !s.room.Knows(x.Name) && m.seemsAlive(x.Name) }):
		m.Sizes(urgentRoomEvery / 4)
	case s.room.Fill() > 0.5:
		m.Sizes(urgentRoomEvery)
	}
	return s.room
}

// Shortfalls returns plan.Shortfalls. A measurement older than maxAge is refreshed in the background.
func (m *Member) Shortfalls(maxAge time.Duration) (now uint64, without map[string]uint64) {
	if s := m.Sizes(maxAge); s != nil {
		return m.control.Shortfalls(s.room)
	}
	return 0, nil
}
