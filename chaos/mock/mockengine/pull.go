package mockengine

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"
)

// PullStall is how long a target waits for a frozen source, in the target's engine time.
const PullStall = 8 * time.Second

// PullNetwork connects Servers that pull prefixes from each other, as vLLM 0.36 does with a p2p tier:
//
//   - A request names its source in kv_transfer_params.remote_kv_source. The address must equal the source's as text.
//   - The first request between two engines pulls nothing, because it does not wait for their handshake.
//   - Only the source's host tier is read, beyond the prefix that the target has itself.
//   - The target announces the blocks for its host tier, and then for its device.
//   - A frozen source delays requests until PullStall has passed, and is skipped from then on.
//   - No failure of a pull fails the request.
//
// The zero value is an empty network.
type PullNetwork struct {
	mu       sync.Mutex // is never held together with a Server's
	servers  map[string]*Server
	sessions map[[2]*Server]*session // by target and source
}

// session is one direction of a completed handshake.
type session struct {
	timeout time.Duration // at which the target gives up a frozen source; 0 = it is not waiting
}

// PullSource is the source that a request names.
type PullSource struct {
	RequestID string `json:"kv_request_id"`
	Host      string `json:"remote_host"`
	Port      int    `json:"remote_port"`
}

// Address returns host:port.
func (p PullSource) Address() string { return net.JoinHostPort(p.Host, strconv.Itoa(p.Port)) }

// Join gives a server a p2p tier at an address, host:port, on which nothing listens. The server needs
// Config.HostCapacity, and must not serve yet. Its host tier then follows vLLM's rules: it stores only prompts, and
// evicts the least recently used blocks, whether or not the device holds them.
func (n *PullNetwork) Join(s *Server, address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.servers == nil {
		n.servers = map[string]*Server{}
		n.sessions = map[[2]*Server]*session{}
	}
	n.servers[address] = s
	s.peers = n
	s.sched.host.independent = true
}

// connect returns the source if it can be asked now. Otherwise it returns the engine time until which the request waits.
func (n *PullNetwork) connect(target *Server, address string, now time.Duration) (source *Server, waitUntil time.Duration) {
	n.mu.Lock()
	source = n.servers[address]
	n.mu.Unlock()
	if source == nil || source == target || !target.compatible(source) {
		return nil, 0
	}
	state := source.currentState()

	n.mu.Lock()
	defer n.mu.Unlock()
	open := n.sessions[[2]*Server{target, source}]
	if open != nil && open.timeout != 0 && open.timeout <= now {
		delete(n.sessions, [2]*Server{target, source})
		open = nil
	}
	switch {
	case open == nil && state == running:
		n.sessions[[2]*Server{target, source}] = &session{}
		n.sessions[[2]*Server{source, target}] = &session{}
		return nil, 0
	case open == nil || state == crashed:
		return nil, 0
	case state == frozen:
		if open.timeout == 0 {
			open.timeout = now + PullStall
		}
		return nil, open.timeout
	}
	return source, 0
}

// disconnect ends the sessions of a server that has crashed. n may be nil.
func (n *PullNetwork) disconnect(s *Server) {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for pair := range n.sessions {
		if slices.Contains(pair[:], s) {
			delete(n.sessions, pair)
		}
	}
}

// compatible is the check of the handshake, which knows nothing of the weights.
func (s *Server) compatible(other *Server) bool {
	return s.engine.cfg.Model == other.engine.cfg.Model && s.engine.cfg.BlockSize == other.engine.cfg.BlockSize
}

// pull loads what the job's source has of its prompt into the host tier. It returns the engine time until which the
// job must wait. The caller holds no lock.
func (s *Server) pull(j *job) (waitUntil time.Duration) {
	if s.peers == nil || j.source.RequestID == "" {
		return 0
	}
	t, size := j.task, s.engine.cfg.BlockSize
	loadable := t.keys[:(t.prompt-1)/size] // at least one token is computed
	s.mu.Lock()
	own := s.sched.pool.prefix(loadable)
	own += s.sched.host.prefix(loadable[own:])
	now := s.now
	s.mu.Unlock()

	source, waitUntil := s.peers.connect(s, j.source.Address(), now)
	if own == len(loadable) {
		return 0
	}
	if source == nil {
		return waitUntil
	}
	source.mu.Lock()
	supplied := source.sched.host.prefix(loadable[own:])
	source.mu.Unlock()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.sched.offload(t, own, own+supplied, false)
	s.pulledTokens += s.sched.host.prefix(loadable[own:own+supplied]) * size
	return 0
}

// PulledTokens returns the prompt tokens that the server has taken from its peers.
func (s *Server) PulledTokens() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pulledTokens
}

// pullMetrics returns the series that show a p2p tier and its use. The caller holds s.mu.
func (s *Server) pullMetrics() string {
	if s.peers == nil {
		return ""
	}
	cfg := s.engine.cfg
	return fmt.Sprintf(`# TYPE vllm:kv_offload_config_info gauge
vllm:kv_offload_config_info{cpu_blocks_per_chunk="1",cpu_kv_cache_size_tokens="%[2]d",cpu_num_chunks="%[3]d",engine="0",model_name=%[1]q,tier="0:primary"} 1.0
vllm:kv_offload_config_info{cpu_blocks_per_chunk="",cpu_kv_cache_size_tokens="",cpu_num_chunks="",engine="0",model_name=%[1]q,tier="1:p2p"} 1.0
# TYPE vllm:prompt_tokens_cached_by_source_total counter
vllm:prompt_tokens_cached_by_source_total{engine="0",model_name=%[1]q,source="device"} %[4]d.0
vllm:prompt_tokens_cached_by_source_total{engine="0",model_name=%[1]q,source="p2p"} %[5]d.0
`, cfg.Model, cfg.HostCapacity*cfg.BlockSize, cfg.HostCapacity, int(s.sched.stats.HitBlocks)*cfg.BlockSize, s.pulledTokens)
}
