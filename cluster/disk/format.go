package disk

import "encoding/json"

// currentFormat is the data directory format that this version writes. Format 2 has the
// files of format 1, but its Raft log may hold commands that a format 1 binary cannot
// apply. The number must therefore be on disk before the log is opened.
const currentFormat = 2

// refuseNewer returns ErrFormat if identity.json declares a newer format. It decodes
// only the number, because a newer format may change every other field.
func (f *Folder) refuseNewer(identity []byte) error {
	var header struct {
		Format int `json:"format"`
	}
	if json.Unmarshal(identity, &header) != nil || header.Format <= currentFormat {
		return nil
	}
	return newFault(ErrFormat, nil, "The data directory %s was written by a newer version of kvcluster (format %d; this version supports up to %d) and was not modified. Start the newer version: downgrades are not supported.",
		f.cfg.Dir, header.Format, currentFormat)
}
