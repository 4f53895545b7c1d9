package member

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Reasons of Isolation.
const (
	// Isolated means that this node is impaired while other nodes are known to be healthy.
	Isolated = "isolated"
	// NoQuorum means that this node is impaired and knows of no healthy node. It cannot tell
	// whether the others have failed or are only unreachable.
	NoQuorum = "no_quorum"
)

// methodConnectivity has an empty request. Its response is a connectivity in msgpack.
const methodConnectivity = "member.connectivity"

const (
	surveyTimeout = 300 * time.Millisecond
	// surveyTTL bounds the RPCs that unauthenticated readiness probes can cause.
	surveyTTL = 500 * time.Millisecond
)

// CutLink is a broken link: member From cannot reach the live member To directly.
type CutLink struct {
	From, To string
	Via      string // the relay; empty if there is none
}

// connectivity is what one or several members report about themselves.
type connectivity struct {
	Healthy string // the name of one that is not impaired, if any
	Cuts    []CutLink
}

// survey caches the connectivity of the other members. The embedded mutex guards its fields.
type survey struct {
	sync.Mutex
	at     time.Time    // when the latest survey began
	result connectivity // result of the latest finished survey
}

// impairment explains why this node's responses are marked although its partitions are in sync.
func (m *Member) impairment() (why string, stuck bool) {
	if self, _ := m.control.View().Member(m.cfg.Self.Name); self.Stuck != "" {
		return "the leader has marked this node as stuck: " + self.Stuck, true
	}
	if held, _ := m.search.Lease(); !held {
		return "no leader confirms this node's shard map", false
	}
	return "", false
}

// Isolation returns Isolated, NoQuorum or "", and the cause as a sentence. Only an impaired
// node makes RPCs for it.
func (m *Member) Isolation() (reason, detail string) {
	why, stuck := m.impairment()
	if why == "" {
		return "", ""
	}
	// Only a leader that most members respond to marks a node as stuck.
	if id, led := m.raft.Leader(); stuck && led && string(id) != m.cfg.Self.ServerID {
		return Isolated, why
	}
	if healthy := m.surveyOthers().Healthy; healthy != "" {
		return Isolated, why + ", while " + healthy + " is healthy"
	}
	return NoQuorum, why
}

// CutLinks returns the broken links that this member and the members it reaches report, sorted.
func (m *Member) CutLinks() []CutLink {
	cuts := append(m.ownBrokenLinks(), m.surveyOthers().Cuts...)
	slices.SortFunc(cuts, func(a, b CutLink) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	return cuts
}

func (m *Member) ownBrokenLinks() (cuts []CutLink) {
	v := m.control.View()
	for name, link := range m.hub.PeerStats() {
		if _, member := v.Member(name); link.Cut && member && m.alive(name) {
			cuts = append(cuts, CutLink{From: m.cfg.Self.Name, To: name, Via: link.Relay})
		}
	}
	return cuts
}

func (m *Member) serveConnectivity(context.Context, string, []byte) ([]byte, error) {
	c := connectivity{Cuts: m.ownBrokenLinks()}
	if why, _ := m.impairment(); why == "" && !m.draining.Load() {
		c.Healthy = m.cfg.Self.Name
	}
	return msgpack.Marshal(c)
}

// surveyOthers merges the reports of the live members that respond in time.
func (m *Member) surveyOthers() connectivity {
	s := &m.survey
	s.Lock()
	if time.Since(s.at) < surveyTTL {
		defer s.Unlock()
		return s.result
	}
	s.at = time.Now() // concurrent callers use the previous result instead of waiting
	s.Unlock()

	ctx, cancel := context.WithTimeout(m.runCtx, surveyTimeout)
	defer cancel()
	members := m.control.View().Members
	reports := make([]connectivity, len(members))
	var calls sync.WaitGroup
	for i, x := range members {
		if x.Name == m.cfg.Self.Name || !m.alive(x.Name) {
			continue
		}
		calls.Go(func() {
			var c connectivity
			if raw, err := m.hub.Call(ctx, x.Name, methodConnectivity, nil); err == nil && state.Unmarshal(raw, &c) == nil {
				reports[i] = c
			}
		})
	}
	calls.Wait()
	var all connectivity
	for _, c := range reports {
		all.Healthy, all.Cuts = cmp.Or(all.Healthy, c.Healthy), append(all.Cuts, c.Cuts...)
	}
	s.Lock()
	defer s.Unlock()
	s.result = all
	return all
}
