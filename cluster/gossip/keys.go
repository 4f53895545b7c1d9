package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/memberlist"
)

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

// open reads a greeting with whichever of this node's keys sealed it. A node with a key refuses plaintext.
func (g *Gossip) open(message *greeting) verdict {
	keys := g.keys.GetKeys()
	if len(keys) == 0 {
		return message.open(nil)
	}
	for _, key := range keys {
		if v := message.open(key); v != wrongKey {
			return v
		}
	}
	return wrongKey
}
