package disk

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
)

// maxPeers limits the number of saved addresses.
const maxPeers = 64

// Peers returns the gossip addresses that SavePeers last wrote, so that a restarted node can find the cluster
// without a seed. They are only a hint: Peers returns nil if the file cannot be read.
func (f *Dir) Peers() []string {
	raw, err := os.ReadFile(f.path(peersFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var addrs []string
	if err == nil {
		err = json.Unmarshal(raw, &addrs)
	}
	if err != nil {
		f.log.Warn("cannot read the saved peers; using only the seeds", "file", f.path(peersFile), "err", err)
		return nil
	}
	return addrs[:min(len(addrs), maxPeers)]
}

// SavePeers saves the first 64 of the given gossip addresses. It skips the write if this process has already
// saved the same list.
func (f *Dir) SavePeers(addrs []string) error {
	raw, err := json.Marshal(addrs[:min(len(addrs), maxPeers)])
	if err != nil {
		return err
	}
	f.peers.Lock()
	defer f.peers.Unlock()
	f.mu.Lock()
	closed := f.mu.closed
	f.mu.Unlock()
	if closed {
		return ErrClosed
	}
	if f.peers.saved == string(raw) {
		return nil
	}
	if err := ReplaceFile(f.path(peersFile), raw); err != nil {
		return f.explain(err, "be written")
	}
	f.peers.saved = string(raw)
	return nil
}
