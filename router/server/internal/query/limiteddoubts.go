package query

import (
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// limitedDoubts lists the doubts for a query with limits, so that its response does not grow with the fleet. The list
// names the candidates, or with top_k those that the response has. The candidates that top_k omits are only counted.
// The fields are scratch memory, and the zero value is ready to use.
type limitedDoubts struct {
	candidates, listed []*Worker
	names              []string
	list               []api.Doubt
	encoded            []byte
}

// encode returns the list, or nil if it is empty. The bytes are valid until the next call.
func (s *limitedDoubts) encode(found *Result, l *Limits, e Encoding) []byte {
	defer s.reset()
	for _, instance := range l.Candidates {
		if at, ok := found.Roster.findWorker(instance); ok {
			s.candidates = append(s.candidates, &found.Roster.Workers[at])
		}
	}
	named := s.candidates
	if l.TopK > 0 {
		for w := range found.Holders {
			s.listed = append(s.listed, w)
		}
		named = s.listed
	}

	ofModel := found.Doubts.ByWorker() // in the order of Each
	for one := range found.Doubts.all.Each {
		out := ofModel[0]
		ofModel = ofModel[1:]
		if out.All {
			s.list = append(s.list, out)
			continue
		}
		concerned := len(out.Instances)
		if l.Restricted {
			concerned = len(s.namesWith(found.Doubts, one, s.candidates))
		}
		if concerned > 0 {
			out.Instances = s.namesWith(found.Doubts, one, named)
			out.Omitted = concerned - len(out.Instances)
			s.list = append(s.list, out)
		}
	}
	if len(s.list) == 0 {
		return nil
	}
	s.encoded = doubtEncoders[e](s.encoded[:0], s.list)
	return s.encoded
}

// namesWith returns the names of those workers that have a doubt.
func (s *limitedDoubts) namesWith(d *Doubts, one catalog.Doubts, workers []*Worker) []string {
	start := len(s.names)
	for _, w := range workers {
		if d.Of(w)&one != 0 {
			s.names = append(s.names, w.Instance)
		}
	}
	return s.names[start:]
}

// reset empties the lists, which would otherwise keep an outdated roster in memory.
func (s *limitedDoubts) reset() {
	s.candidates = emptied(s.candidates)
	s.listed = emptied(s.listed)
	s.names = emptied(s.names)
	s.list = emptied(s.list)
}

func emptied[T any](list []T) []T {
	clear(list)
	return list[:0]
}
