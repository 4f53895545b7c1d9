package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kvcluster/kvcluster/cluster/closing"
	"github.com/kvcluster/kvcluster/cluster/disk"
)

// accessFile holds a closing.Record. Release 1.1 ignores it, and its directories have none.
const accessFile = "access.json"

// readAccessRecord returns the zero value for a directory without the file.
func readAccessRecord(dir string) (record closing.Record, err error) {
	path := filepath.Join(dir, accessFile)
	raw, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return closing.Record{}, nil
	}
	if err == nil {
		err = json.Unmarshal(raw, &record)
	}
	if err == nil && record.Format != closing.RecordFormat {
		err = fmt.Errorf("unknown format %d", record.Format)
	}
	if err != nil {
		return closing.Record{}, fmt.Errorf("read %s: %w; delete the file, and the node learns its content from the other members", path, err)
	}
	return record, nil
}

// saveAccessRecord removes the file for the zero value.
func saveAccessRecord(dir string, r closing.Record) error {
	if r == (closing.Record{}) {
		return os.RemoveAll(filepath.Join(dir, accessFile))
	}
	raw, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return disk.ReplaceFile(filepath.Join(dir, accessFile), append(raw, '\n'))
}
