package snapshots

import (
	"errors"
	"io"
	"io/fs"

	"github.com/kvcluster/kvcluster/cluster/internal/recency"
)

// ordersFile has the orders of use that belong to the snapshot. Ingest leaves them when it stops, so periodic
// snapshots have none. It is not synced, because its checksum reveals a partial write and its loss costs no block.
const ordersFile = "copies.order"

func (s *Store) saveOrders() error {
	orders := s.deps.Orders.All()
	if len(orders) == 0 {
		return unlessMissing(s.deps.Dir.Remove(ordersFile))
	}
	file, err := s.deps.Dir.Create(ordersFile)
	if err != nil {
		return err
	}
	_, err = file.Write(recency.Encode(orders...))
	return errors.Join(err, file.Close())
}

func (s *Store) loadOrders() error {
	file, err := s.deps.Dir.Open(ordersFile)
	if err != nil {
		return unlessMissing(err)
	}
	defer file.Close()
	data, err := io.ReadAll(file)
	if err != nil {
		return err
	}
	orders, err := recency.Decode(data)
	s.deps.Orders.Put(orders...)
	return err
}

func (s *Store) warnOfLostOrders(err error) {
	if err != nil {
		s.deps.Log.Warn("the order of use does not survive the restart, so a full node may drop recent blocks first; no action is needed",
			"file", s.deps.Dir.Path(ordersFile), "error", err)
	}
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
