package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// KeyStage says how a node with a key treats nodes without one. A running cluster gets its key node by node:
//
//	KeyUndecided --> KeyOptional --> KeyRequired
//	      '------------------------------^
type KeyStage uint32

const (
	// KeyRequired refuses nodes without the key. It is final.
	KeyRequired KeyStage = iota
	// KeyUndecided refuses them too, until InquireKeyStage has found out whether the cluster has any.
	KeyUndecided
	// KeyOptional uses the key with each process that has proved it, and plaintext with the others.
	KeyOptional
)

// keyProofs holds the stage, and what greetings have shown about other processes.
type keyProofs struct {
	stage atomic.Uint32
	// hasKey maps a memberlist name to true after a sealed greeting, or to false if the process has no key at all.
	// One with another key has no entry, because its key file may change.
	hasKey sync.Map
}

// KeyStage returns the present stage.
func (g *Gossip) KeyStage() KeyStage { return KeyStage(g.proofs.stage.Load()) }

// SetKeyStage advances the stage. It must not be called concurrently with itself.
func (g *Gossip) SetKeyStage(stage KeyStage) {
	if g.KeyStage() == KeyRequired {
		return
	}
	g.proofs.stage.Store(uint32(stage))
	if stage == KeyRequired {
		g.proofs.hasKey.Clear()
	}
	g.table.markDirty()
}

// LacksKey reports whether a peer may lack the key of the node own.
//
// At KeyRequired, no proofs are collected. A peer without the key may still be listed as alive: until its probes
// have failed, or while a member that has not closed yet relays its messages.
func LacksKey(own, peer Meta, stage KeyStage, hasProved bool) bool {
	if stage == KeyRequired {
		return peer.Keyless && !own.Keyless
	}
	return !hasProved
}

// lacksKey reports whether a process gets plaintext.
func (g *Gossip) lacksKey(process string) bool {
	return g.KeyStage() == KeyOptional && !g.hasProvedKey(process)
}

func (g *Gossip) hasProvedKey(process string) bool {
	hasKey, _ := g.proofs.hasKey.Load(process)
	return hasKey == true || process == g.table.self
}

// noteProof records the sender of a greeting or response that was opened with a key.
func (g *Gossip) noteProof(message *greeting) {
	if !message.sealed || g.KeyStage() == KeyRequired {
		return
	}
	if before, _ := g.proofs.hasKey.Swap(nodeName(message.self), true); before != true {
		g.table.markDirty()
	}
}

// askForProofs greets the live processes that may have the key, until it is required or ctx ends.
func (g *Gossip) askForProofs(ctx context.Context) {
	if g.KeyStage() == KeyRequired {
		return
	}
	changed := g.table.watch()
	for g.KeyStage() != KeyRequired {
		var asking sync.WaitGroup
		for process, address := range g.table.living() {
			if _, known := g.proofs.hasKey.Load(process); known {
				continue
			}
			asking.Go(func() {
				reply, _ := g.greetWith(target{address: address}, g.keys.GetPrimaryKey())
				if reply.verdict == hasNoKey {
					g.proofs.hasKey.LoadOrStore(process, false)
				}
			})
		}
		asking.Wait()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(g.cfg.Rejoin):
		}
	}
}

// InquireKeyStage greets the seeds, and returns the stage that their responses call for.
func (g *Gossip) InquireKeyStage(ctx context.Context) KeyStage {
	targets, _ := g.targets(ctx, g.cfg.Seeds) // Run reports the seeds that do not resolve
	replies := make([]KeyReply, len(targets))
	var asking sync.WaitGroup
	for i, t := range targets {
		asking.Go(func() { replies[i] = g.inquire(t) })
	}
	asking.Wait()

	own, _ := g.table.own()
	return KeyStageFor(own, replies)
}

// KeyReply is what a node's response to a greeting shows about the key. The zero value shows nothing.
type KeyReply struct {
	From   Meta
	Sealed bool     // with the key
	Stage  KeyStage // authentic only if Sealed
}

// KeyStageFor returns the stage that some responses call for, at the node own.
//
// A holder of the key cannot be forged, so its stage decides. Failing that, the key is optional if a seed has no
// key and names this node's cluster. A node without data has no cluster, and therefore believes only key holders.
//
// Holders may disagree. One that requires the key at protocol 15 has seen the cluster close, and the others have
// missed that. At an earlier protocol it may run release 1.1, which requires its key in any cluster.
func KeyStageFor(own Meta, replies []KeyReply) KeyStage {
	holderAt := func(stage KeyStage, protocol int) bool {
		return slices.ContainsFunc(replies, func(r KeyReply) bool {
			isMember := r.From.ClusterID != "" && !otherCluster(own.ClusterID, r.From)
			isSelf := r.From.ServerID == own.ServerID // the seeds often include it
			isHolder := r.Sealed && isMember && !isSelf
			return isHolder && r.Stage == stage && r.From.Protocol >= protocol
		})
	}
	keylessMember := func(r KeyReply) bool {
		return !r.Sealed && own.HasData && own.ClusterID != "" && r.From.ClusterID == own.ClusterID
	}
	switch {
	case holderAt(KeyRequired, state.Protocol15):
		return KeyRequired
	case holderAt(KeyOptional, 0):
		return KeyOptional
	case holderAt(KeyRequired, 0):
		return KeyRequired
	case slices.ContainsFunc(replies, keylessMember):
		return KeyOptional
	}
	return KeyUndecided
}

// inquire returns a node's response, with or without the key, or the zero value.
func (g *Gossip) inquire(t target) KeyReply {
	reply, err := g.greetWith(t, g.keys.GetPrimaryKey())
	if errors.Is(err, ErrWrongKey) && reply.verdict == hasNoKey {
		reply, err = g.greetWith(t, nil)
	}
	if err != nil {
		return KeyReply{}
	}
	return KeyReply{From: reply.self, Sealed: reply.sealed, Stage: reply.stage}
}

// SetKeys replaces Config.Key. The first key encrypts, and all of them decrypt. It cannot turn
// encryption on or off, and must not be called concurrently with itself.
func (g *Gossip) SetKeys(keys [][]byte) error {
	if len(keys) == 0 || len(g.cfg.Key) == 0 {
		return errors.New("set gossip keys: turning encryption on or off requires a restart")
	}
	var errs []error
	for _, key := range keys {
		errs = append(errs, memberlist.ValidateKey(key))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("set gossip keys: %w", err)
	}
	for _, key := range keys {
		errs = append(errs, g.keys.AddKey(key))
	}
	errs = append(errs, g.keys.UseKey(keys[0]))
	// RemoveKey shifts later keys in a slice that other goroutines may be reading, so start at the end.
	for _, old := range slices.Backward(slices.Clone(g.keys.GetKeys())) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			errs = append(errs, g.keys.RemoveKey(old))
		}
	}
	return errors.Join(errs...)
}

// open reads a greeting with whichever key sealed it, or without a key if plaintext is acceptable.
func (g *Gossip) open(message *greeting, acceptPlaintext bool) verdict {
	keys := g.keys.GetKeys()
	if len(keys) == 0 || acceptPlaintext && !message.sealed {
		return message.open(nil)
	}
	for _, key := range keys {
		v := message.open(key)
		if v == welcome {
			g.noteProof(message)
		}
		if v != wrongKey {
			return v
		}
	}
	return wrongKey
}
