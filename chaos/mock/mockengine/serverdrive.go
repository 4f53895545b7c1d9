package mockengine

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// Endpoint returns the addresses of the event sockets.
func (s *Server) Endpoint() Endpoint { return s.engine.at }

// Submit queues a request without HTTP. It keeps prompt.
func (s *Server) Submit(prompt []uint32, outputTokens int) error {
	return s.submit(newJob(prompt, outputTokens))
}

// Serve runs one request to its end and publishes its events as one batch. It moves the
// clock, so it must not be combined with Run.
func (s *Server) Serve(prompt, output []uint32) error {
	if err := s.submit(&job{prompt: len(prompt), tokens: slices.Concat(prompt, output)}); err != nil {
		return err
	}
	s.mu.Lock()
	end := s.now + time.Hour
	s.mu.Unlock()
	_, err := s.Advance(end)
	return err
}

// Holds returns a bit for each of at most 64 sequence hashes that the device cache holds.
func (s *Server) Holds(pathKeys []uint64) (held uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, key := range pathKeys {
		if s.sched.pool.has(key) {
			held |= 1 << i
		}
	}
	return held
}

// Heartbeat publishes an empty batch, which takes a place in the replay buffer.
func (s *Server) Heartbeat() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.engine.publish(nil, nil)
}

// Churn publishes a batch that stores new blocks and removes them again. It costs a subscriber
// as much as real traffic, and leaves the cache unchanged.
func (s *Server) Churn(blocks int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	prof, size := s.sched.prof, s.sched.cfg.BlockSize
	hashes, tokens := make([]uint64, blocks), make([]uint32, blocks*size, blocks*size+1)
	for i := range hashes {
		hashes[i] = rand.Uint64()
	}
	if prof.bigram {
		tokens = append(tokens, 0)
	}
	for i := range tokens {
		tokens[i] = churnToken
	}
	return s.engine.publish([]event.Event{
		{Kind: event.Stored, Tier: indexer.Device, Hashes: hashes, Group: prof.group, SpecKind: prof.spec, Tokens: tokens, BlockSize: uint32(size), Bigram: prof.bigram},
		{Kind: event.Removed, Tier: indexer.Device, Hashes: hashes, Group: prof.group},
	}, nil)
}

// churnToken is outside any vocabulary, so no prompt shares a block with Churn.
const churnToken = 1 << 30

// Crash closes the sockets and empties the cache. Only Restart may follow.
func (s *Server) Crash(ctx context.Context) error {
	s.Thaw()
	defer s.peers.disconnect(s)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = crashed
	s.dropRequests()
	return s.engine.apply(ctx, Fault{Kind: Stop})
}

// Restart reopens the sockets of a crashed engine at the same addresses.
func (s *Server) Restart(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = running
	s.engine.stopped = false
	return s.engine.apply(ctx, Fault{Kind: Restart})
}

// Freeze stops a running engine as SIGSTOP does: until Thaw, it responds to no HTTP request and no peer.
func (s *Server) Freeze() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state == running {
		s.state = frozen
		s.thawed = make(chan struct{})
	}
}

// Thaw continues a frozen engine.
func (s *Server) Thaw() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state == frozen {
		s.state = running
		close(s.thawed)
	}
}

// awaitThaw waits while the engine is frozen. It returns false if ctx ends first.
func (s *Server) awaitThaw(ctx context.Context) bool {
	s.mu.Lock()
	state, thawed := s.state, s.thawed
	s.mu.Unlock()
	if state != frozen {
		return true
	}
	select {
	case <-thawed:
		return true
	case <-ctx.Done():
		return false
	}
}

// DropBatch loses the next batch for good.
func (s *Server) DropBatch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.engine.drop++
}
