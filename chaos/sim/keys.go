package sim

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/closing"
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/disk/disktest"
	"github.com/kvcluster/kvcluster/cluster/gossip"
)

// This file gives processes a key. Package closing and gossip.KeyStageFor decide, as in production, whom a process
// admits. Only the handshakes are fakes: a message passes if both ends have the key, or both accept plaintext.

// keyUse is what the ports of a process accept. The zero value has no key.
type keyUse struct{ hasKey, optional bool }

func (k keyUse) acceptsPlaintext() bool { return !k.hasKey || k.optional }

func (n *network) setKeyUse(name string, use keyUse) (changed bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	changed = n.mu.keys[name] != use
	n.mu.keys[name] = use
	return changed
}

func (n *network) keyUse(name string) keyUse {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.keys[name]
}

// refuses reports whether the key keeps two nodes from talking.
func (n *network) refuses(p pair) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.refusesLocked(p)
}

func (n *network) refusesLocked(p pair) bool {
	from, to := n.mu.keys[p.from], n.mu.keys[p.to]
	return from.hasKey != to.hasKey && !(from.acceptsPlaintext() && to.acceptsPlaintext())
}

// greets reports whether a greeting and its response can pass between two nodes, whatever their keys.
func (n *network) greets(a, b string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.pausedLocked(a) || n.pausedLocked(b) {
		return false
	}
	return n.wiredLocked(pair{a, b}, planeGossip) && n.wiredLocked(pair{b, a}, planeGossip)
}

// keyProofs is the key stage of a gossip endpoint, and the processes that have proved the key to it.
type keyProofs struct {
	stage  atomic.Uint32
	proved sync.Map // by boot ID
}

// KeyStage implements closing.Gossip.
func (g *gossipEndpoint) KeyStage() gossip.KeyStage { return gossip.KeyStage(g.proofs.stage.Load()) }

// SetKeyStage implements closing.Gossip.
func (g *gossipEndpoint) SetKeyStage(stage gossip.KeyStage) {
	if now := g.KeyStage(); now != gossip.KeyRequired && now != stage {
		g.proofs.stage.Store(uint32(stage))
		g.all.update()
	}
}

// InquireKeyStage implements closing.Gossip. Every other node is a seed.
func (g *gossipEndpoint) InquireKeyStage(context.Context) gossip.KeyStage {
	return gossip.KeyStageFor(g.Meta(), g.greetAll())
}

// greetAll returns the responses of the processes that it can reach directly, and records their proofs.
func (g *gossipEndpoint) greetAll() (replies []gossip.KeyReply) {
	r := g.all
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, meta := range r.mu.metas {
		if name == g.name || !r.mu.running[name] || !r.net.greets(g.name, name) {
			continue
		}
		sealed := r.net.keyUse(name).hasKey
		if sealed {
			g.proofs.proved.Store(meta.Boot, true)
		}
		replies = append(replies, gossip.KeyReply{From: meta, Sealed: sealed, Stage: r.mu.endpoints[name].KeyStage()})
	}
	return replies
}

// markUnproved sets Peer.LacksKey.
func (g *gossipEndpoint) markUnproved(peers []gossip.Peer) {
	own, stage := g.Meta(), g.KeyStage()
	own.Keyless = !g.all.net.keyUse(g.name).hasKey // the old release does not announce it
	if stage != gossip.KeyRequired {
		g.greetAll()
	}
	for i, p := range peers {
		_, proved := g.proofs.proved.Load(p.Boot)
		peers[i].LacksKey = gossip.LacksKey(own, p.Meta, stage, proved || p.Name == g.name)
	}
}

// access is what a process of an upgraded node admits.
type access struct {
	closing   *closing.Closing // nil in the old release
	apiOpen   atomic.Bool
	saveFails atomic.Bool // its disk has refused the latest record
}

// SetOpen implements closing.API.
func (a *access) SetOpen(open bool) { a.apiOpen.Store(open) }

// IsClosed implements closing.API.
func (a *access) IsClosed() bool { return !a.apiOpen.Load() }

// openPorts gives a starting process the key of its release, and returns the stage at which its gossip starts.
func (p *process) openPorts(dir *disktest.Dir, logger *slog.Logger) gossip.KeyStage {
	n, w := p.node, p.node.w
	w.net.setKeyUse(n.name, keyUse{hasKey: p.release.hasKey})
	if !p.release.upgraded {
		return gossip.KeyRequired
	}
	cfg := closing.Config{HasData: dir.HasData(), Logger: logger}
	if saved := n.accessRecord.Load(); saved != nil && cfg.HasData {
		cfg.Saved = *saved
	}
	cfg.Save = func(r closing.Record) error {
		fails := p.killed.Load() || dir.LowSpace()
		p.access.saveFails.Store(fails)
		if fails {
			return disk.ErrNoSpace
		}
		n.accessRecord.Store(&r)
		return nil
	}
	if p.release.hasKey {
		cfg.API = &p.access
		cfg.AcceptPlaintext = func(accept bool) {
			if w.net.setKeyUse(n.name, keyUse{hasKey: true, optional: accept}) {
				w.changedLater()
			}
		}
	}
	p.access.closing = closing.New(cfg)
	return p.access.closing.FirstStage()
}

// followClosing calls package closing in the order of cluster/node. The process calls beforeServing once it is
// a member, and stop when it has ended.
func (p *process) followClosing(ctx context.Context) (beforeServing, stop func()) {
	c := p.access.closing
	if c == nil {
		return func() {}, func() {}
	}
	var running sync.WaitGroup
	following, stopFollowing := context.WithCancel(ctx)
	deciding, stopDeciding := context.WithCancel(following)
	c.Decide(ctx, p.gossip)
	running.Go(func() { c.KeepDeciding(deciding, p.gossip) })
	beforeServing = func() {
		stopDeciding()
		running.Wait()
		c.PrepareToServe(following, p.member.Control().View(), p.gossip)
		running.Go(func() { c.Follow(following, p.member.Control(), p.gossip) })
	}
	return beforeServing, func() {
		stopFollowing()
		running.Wait()
	}
}
