package dynamo

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// surveyParts balances the cost of surveying one part against that of adding up all, for thousands of workers.
const surveyParts = 64

// surveyor turns changes of the records into fleets. It divides the workers into parts, and surveys only the parts
// that have changed. It belongs to one goroutine.
type surveyor struct {
	serves   func(namespace string) bool
	parts    []part             // the first also has the records that belong to no worker
	channels map[uint64][]entry // by publisher, because a channel does not name its worker
}

type part struct {
	records    map[registry.Key]*registry.Record
	surveyed   *fleet          // nil = outdated
	publishers map[uint64]bool // whose channels that survey has looked for
}

func newSurveyor(parts int, serves func(namespace string) bool) *surveyor {
	s := &surveyor{serves: serves, parts: make([]part, parts), channels: map[uint64][]entry{}}
	for i := range s.parts {
		s.parts[i] = part{records: map[registry.Key]*registry.Record{}, publishers: map[uint64]bool{}}
	}
	return s
}

// partOf uses Fibonacci hashing, because etcd's IDs advance in regular steps. Worker 0 is in part 0.
func partOf(worker uint64, parts int) uint64 {
	return worker * 0x9e3779b97f4a7c15 >> 32 * uint64(parts) >> 32
}

// next returns the fleet after the changes.
func (s *surveyor) next(now registry.Snapshot, changes map[registry.Key]registry.Change) *fleet {
	for key, c := range changes {
		s.set(entry{key, c.Old}, false)
		s.set(entry{key, c.New}, true)
	}
	f := newFleet()
	for i := range s.parts {
		p := &s.parts[i]
		if p.surveyed == nil {
			clear(p.publishers)
			p.surveyed = survey(p.records, func(publisher uint64) *registry.Record {
				p.publishers[publisher] = true
				return s.channel(publisher)
			}, s.serves)
		}
		f.add(p.surveyed)
	}
	first := s.parts[0].surveyed
	f.version = now.Version
	f.indexers = first.indexers
	f.choices = first.choices
	if len(f.groups) == 0 {
		f.fault(noWorkers)
	}
	return f
}

// set adds or removes a record.
func (s *surveyor) set(e entry, present bool) {
	var worker uint64
	switch {
	case e.Record == nil, e.Type == registry.Channel && e.Topic != plane.Topic:
		return
	case e.Type == registry.Channel:
		s.setChannel(e, present)
		return
	case e.Type == registry.Source:
		worker = e.Metadata.Worker.ID
	case e.Type == registry.Model:
		worker = e.InstanceID
	}
	p := &s.parts[partOf(worker, len(s.parts))]
	p.records[e.key], p.surveyed = e.Record, nil
	if !present {
		delete(p.records, e.key)
	}
}

func (s *surveyor) setChannel(e entry, present bool) {
	channels := slices.DeleteFunc(s.channels[e.InstanceID], func(other entry) bool { return other.key == e.key })
	if present {
		channels = append(channels, e)
	}
	s.channels[e.InstanceID] = channels
	if len(channels) == 0 {
		delete(s.channels, e.InstanceID)
	}
	for i := range s.parts {
		if s.parts[i].publishers[e.InstanceID] {
			s.parts[i].surveyed = nil
		}
	}
}

func (s *surveyor) channel(publisher uint64) *registry.Record {
	if len(s.channels[publisher]) == 0 {
		return nil
	}
	return slices.MinFunc(s.channels[publisher], func(a, b entry) int { return cmp.Compare(a.key.Name, b.key.Name) }).Record
}
