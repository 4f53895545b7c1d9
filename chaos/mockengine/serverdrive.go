package mockengine

import (
	"context"
	"slices"
	"time"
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
	end := s.sched.now + time.Hour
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

// Crash closes the sockets and empties the cache. Only Restart may follow.
func (s *Server) Crash(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.engine.apply(ctx, Fault{Kind: Stop})
}

// Restart reopens the sockets of a crashed engine at the same addresses.
func (s *Server) Restart(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.engine.stopped = false
	return s.engine.apply(ctx, Fault{Kind: Restart})
}
