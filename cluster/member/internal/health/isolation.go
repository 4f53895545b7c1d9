package health

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Reasons of Checker.Isolation, which package member documents.
const (
	Isolated = "isolated"
	NoQuorum = "no_quorum"
)

// methodConnectivity has an empty request. Its response is a connectivity in msgpack.
const methodConnectivity = "member.connectivity"

const (
	surveyTimeout = 300 * time.Millisecond
	// surveyTTL bounds the RPCs that unauthenticated readiness probes can cause.
	surveyTTL = 500 * time.Millisecond
)

// BrokenLink says that member From cannot reach the live member To directly.
type BrokenLink struct {
	From string `msgpack:"From"`
	To   string `msgpack:"To"`
	Via  string `msgpack:"Via"` // the relay; empty if there is none
}

// connectivity is what one or several members report about themselves.
type connectivity struct {
	Healthy string       `msgpack:"Healthy"` // the name of one that is not impaired, if any
	Broken  []BrokenLink `msgpack:"Cuts"`
}

// survey caches the connectivity of the other members. The embedded mutex guards its fields.
type survey struct {
	sync.Mutex
	at     time.Time    // when the latest survey began
	result connectivity // result of the latest finished survey
}

// impairment explains why this node's responses are marked although its partitions are in sync.
func (c *Checker) impairment() (why string, stuck bool) {
	if self := c.deps.Peers.OwnRecord(); self.Stuck != "" {
		return "the leader has marked this node as stuck: " + self.Stuck, true
	}
	if held, _ := c.deps.Search.Lease(); !held {
		return "no leader confirms this node's shard map", false
	}
	return "", false
}

// Isolation returns Isolated, NoQuorum or "", and the cause as a sentence. Only an impaired
// node makes RPCs for it.
func (c *Checker) Isolation() (reason, detail string) {
	why, stuck := c.impairment()
	if why == "" {
		return "", ""
	}
	// Only a leader that most members respond to marks a node as stuck.
	leader, hasLeader := c.deps.Raft.Leader()
	if stuck && hasLeader && string(leader) != c.deps.ServerID {
		return Isolated, why
	}
	if healthy := c.surveyOthers().Healthy; healthy != "" {
		return Isolated, why + ", while " + healthy + " is healthy"
	}
	return NoQuorum, why
}

// BrokenLinks returns the broken links that this member and the members it reaches report, sorted.
func (c *Checker) BrokenLinks() []BrokenLink {
	broken := append(c.ownBrokenLinks(), c.surveyOthers().Broken...)
	slices.SortFunc(broken, func(a, b BrokenLink) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	return broken
}

func (c *Checker) ownBrokenLinks() (broken []BrokenLink) {
	v := c.deps.Peers.View()
	for name, stats := range c.deps.Hub.PeerStats() {
		_, isMember := v.Member(name)
		if stats.Cut && isMember && c.deps.Hub.CutLasts(name, c.deps.Peers.AliveFor(name)) {
			broken = append(broken, BrokenLink{From: c.deps.Peers.Self(), To: name, Via: stats.Relay})
		}
	}
	return broken
}

func (c *Checker) serveConnectivity(context.Context, string, []byte) ([]byte, error) {
	own := connectivity{Broken: c.ownBrokenLinks()}
	if why, _ := c.impairment(); why == "" && !c.draining.Load() {
		own.Healthy = c.deps.Peers.Self()
	}
	return msgpack.Marshal(own)
}

// surveyOthers returns a recent result of askOthers.
func (c *Checker) surveyOthers() connectivity {
	s := &c.survey
	s.Lock()
	if time.Since(s.at) < surveyTTL {
		defer s.Unlock()
		return s.result
	}
	s.at = time.Now() // concurrent callers use the previous result instead of waiting
	s.Unlock()

	result := c.askOthers()
	s.Lock()
	defer s.Unlock()
	s.result = result
	return result
}

// askOthers merges the responses of the live members that respond in time.
func (c *Checker) askOthers() (all connectivity) {
	ctx, cancel := context.WithTimeout(c.deps.Background.Context(), surveyTimeout)
	defer cancel()
	var live []string
	for _, m := range c.deps.Peers.Others() {
		if c.deps.Peers.Alive(m.Name) {
			live = append(live, m.Name)
		}
	}
	responses := peers.AskAll(live, func(name string) (response connectivity, err error) {
		raw, err := c.deps.Peers.Call(ctx, name, methodConnectivity, nil)
		if err == nil {
			err = state.Unmarshal(raw, &response)
		}
		return response, err
	})
	for _, name := range live {
		all.Healthy = cmp.Or(all.Healthy, responses[name].Healthy)
		all.Broken = append(all.Broken, responses[name].Broken...)
	}
	return all
}
