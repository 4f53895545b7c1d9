package state

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// image is the stored form of a State.
type image struct {
	Format  int                     `msgpack:"Format"`
	Index   uint64                  `msgpack:"Index"`
	Cluster BootstrapConfig         `msgpack:"Cluster"`
	Members map[string]Member       `msgpack:"Members"`
	Catalog catalog.Image           `msgpack:"Catalog"`
	Owners  [][]Owner               `msgpack:"Owners"`
	Assign  map[uint64]Assignment   `msgpack:"Assign"`
	Stripes map[uint64]shard.Stripe `msgpack:"Stripes"`
	Begun   map[uint64]bool         `msgpack:"Begun"`
	Version map[string]uint64       `msgpack:"Version"`
	Jobs    []Job                   `msgpack:"Jobs"`
	Purges  []purgeImage            `msgpack:"Purges"`
	Removed []Removal               `msgpack:"Removed"`
	Done    resultCache             `msgpack:"Done"`

	Protocol int `msgpack:"Protocol,omitempty"`
}

type purgeImage struct {
	Slot    catalog.Retired `msgpack:"Slot"`
	Members []string        `msgpack:"Members"`
}

// imageFormat changes when an older version could misread an image. Format 2 adds stripes;
// an image of format 1 reads as one without any. Format 3 adds drained workers and NoFullReports.
// Format 4 adds quarantined members and Dynamo's workers, and format 5 the members' fields of Protocol11.
// Format 6 adds the fields of pools, format 7 the ranks' doubts, and format 8 the registration's fields of Protocol15.
// Format 9 adds Member.MaxRanks, and format 10 pull addresses and the periods of drains.
//
// A leader sends its image to members of the previous release during an upgrade, so Snapshot may write a later format
// only at a protocol that adds it.
const (
	imageFormat       = 9
	latestImageFormat = 10 // from Protocol16 on
)

// Snapshot returns the state as bytes. The caller must not apply entries meanwhile; a
// state of 2,000 workers takes a few milliseconds.
func (s *State) Snapshot() ([]byte, error) {
	im := image{
		Format: imageFormat, Index: s.index, Cluster: s.cluster, Members: map[string]Member{}, Catalog: s.catalog.Image(), Protocol: s.protocol,
		Owners: s.owners, Assign: maps.Collect(s.assignments.all), Stripes: maps.Collect(s.stripes.all), Begun: s.begun, Version: s.version, Jobs: s.SharedView().Jobs, Removed: s.removed, Done: s.results,
	}
	if s.supports(Protocol16) {
		im.Format = latestImageFormat
	}
	for n, m := range s.members {
		im.Members[n] = *m
	}
	waiting := map[catalog.Retired][]string{}
	for m, list := range s.toPurge {
		for _, r := range list {
			waiting[r] = append(waiting[r], m)
		}
	}
	for r, members := range waiting {
		im.Purges = append(im.Purges, purgeImage{r, members})
	}
	b, err := msgpack.Marshal(&im)
	if err != nil {
		return nil, fmt.Errorf("encode state: %w", err)
	}
	return b, nil
}

// Restore returns the state of a snapshot.
func Restore(b []byte) (*State, error) {
	var im image
	if err := msgpack.Unmarshal(b, &im); err != nil {
		return nil, fmt.Errorf("decode state: %w", err)
	}
	if im.Format < 1 || im.Format > latestImageFormat {
		return nil, fmt.Errorf("decode state: format %d, this version reads 1 to %d", im.Format, latestImageFormat)
	}
	s := New()
	s.index, s.cluster, s.owners, s.removed, s.results = im.Index, im.Cluster, im.Owners, im.Removed, im.Done
	s.catalog, s.protocol = catalog.FromImage(im.Catalog), im.Protocol
	for n, m := range im.Members {
		s.members[n] = &m
	}
	for id, stripe := range im.Stripes {
		s.stripes.set(id, stripe)
	}
	for _, id := range s.catalog.SourceIDs() {
		s.addSource(id, false)
	}
	for id, a := range im.Assign {
		s.setAssignment(id, a)
	}
	if im.Begun != nil {
		s.begun = im.Begun
	}
	if im.Version != nil {
		s.version = im.Version
	}
	for _, j := range im.Jobs {
		s.jobs[j.ID] = &j
	}
	for _, p := range im.Purges {
		for _, m := range p.Members {
			s.toPurge[m] = append(s.toPurge[m], p.Slot)
		}
	}
	for _, list := range s.toPurge {
		slices.SortFunc(list, byIncarnation)
	}
	return s, nil
}

// Recover makes the member with a server ID the only one, in a cluster with a new ID. It is
// not a command: it is applied to one node's state while that node is stopped.
func (s *State) Recover(serverID, clusterID string) error {
	var survivor *Member
	for _, m := range s.members {
		if m.ServerID == serverID {
			survivor = m
		}
	}
	if survivor == nil {
		return fmt.Errorf("%w: this node is not a member according to its own log; use the data directory of another node", ErrRefused)
	}
	survivor.Phase, survivor.Stuck = Active, ""
	for _, name := range slices.Sorted(maps.Keys(s.members)) {
		if name != survivor.Name {
			if err := s.remove(name, nil); err != nil {
				return err
			}
		}
	}
	s.cluster.ClusterID, s.view = clusterID, nil
	return nil
}
