package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/closing"
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router/api"
)

// methodCallers returns a node's Closure.PendingCallers. Release 1.1 refuses it.
const methodCallers = "node.callers"

// newClosing sets the access of the starting node.
func newClosing(cfg Config, hasData bool, log *slog.Logger) (_ *closing.Closing, err error) {
	dir := cfg.Cluster.Data
	c := closing.Config{HasData: hasData, Logger: log}
	c.Save = func(r closing.Record) error { return saveAccessRecord(dir, r) }
	if hasData {
		c.Saved, err = readAccessRecord(dir)
	}
	if keys := cfg.Cluster.Keys; keys != nil {
		c.AcceptPlaintext = keys.AcceptPlaintext
	}
	if closure := cfg.Router.Access.Closure; closure != nil {
		c.API = closure
	}
	return closing.New(c), err
}

// describeAccess makes /status report the open cluster, with the pending callers of all nodes.
func describeAccess(cfg Config, m *member.Member, g *gossip.Gossip) {
	closure := cfg.Router.Access.Closure // nil with --insecure
	m.Handle(methodCallers, func(context.Context, string, []byte) ([]byte, error) {
		if closure == nil {
			return msgpack.Marshal(nil)
		}
		return msgpack.Marshal(closure.PendingCallers())
	})
	if closure == nil {
		return
	}
	closure.Describe = func(ctx context.Context) *api.OpenAccess {
		ctx, cancel := context.WithTimeout(ctx, surveyInterval)
		defer cancel()
		open := &api.OpenAccess{MembersWithoutKey: closing.MembersWithoutKey(m.Control().View(), g), Callers: closure.PendingCallers()}
		for _, callers := range callAll[[]api.Caller](ctx, m, somePeers(m, cfg.Name, math.MaxInt), methodCallers, nil) {
			open.Callers = append(open.Callers, callers...)
		}
		open.KeyOptional = g.KeyStage() == gossip.KeyOptional
		if cfg.Cluster.Keys == nil && len(open.Callers) == 0 { // a cluster on one machine, with local callers
			return nil
		}
		return open
	}
}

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
