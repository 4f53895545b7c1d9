package disk

import (
	"encoding/json"
	"fmt"
)

// currentFormat is the data directory format that this version writes. Format 2 has the
// files of format 1, but its Raft log may hold commands that a format 1 binary cannot
// apply. The number must therefore be on disk before the first new entry or snapshot. Until
// then the directory keeps its format, so a node that its cluster refuses can be rolled back.
const currentFormat = 2

// refuseNewer returns ErrFormat if identity.json declares a newer format. It decodes
// only the number, because a newer format may change every other field.
func (f *Dir) refuseNewer(identity []byte) error {
	var header struct {
		Format int `json:"format"`
	}
	if json.Unmarshal(identity, &header) != nil || header.Format <= currentFormat {
		return nil
	}
	return newOperatorError(ErrFormat, nil, "The data directory %s was written by a newer version of kvcluster (format %d; this version supports up to %d) and was not modified. Start the newer version: downgrades are not supported.",
		f.cfg.Dir, header.Format, currentFormat)
}

// migrate raises the format on disk to currentFormat.
func (f *Dir) migrate() error {
	if f.format.Load() == currentFormat {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	from := f.format.Load()
	if from == currentFormat {
		return nil
	}
	if f.mu.closed {
		return fmt.Errorf("data directory %s: %w", f.cfg.Dir, ErrClosed)
	}
	if err := f.writeIdentity(f.mu.id, currentFormat); err != nil {
		return err
	}
	f.log.Info("migrated the data directory; older versions can no longer open it", "from_format", from, "to_format", currentFormat)
	return nil
}
