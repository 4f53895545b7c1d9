package query

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxBehind bounds the ranks, and separately the backlogs, that a response lists as behind.
const maxBehind = 16

// behind collects the credited ranks whose streams are behind their engines. It belongs to one searcher.
type behind struct {
	named    []behindRank   // at most maxBehind
	more     bool           // further ranks were omitted
	backlogs []api.Backlog  // see Searcher.Begin
	lost     api.EventsLost // of the whole group, because a cleared rank may not be credited at all
}

type behindRank struct {
	instance  string
	rank      uint32
	condition catalog.Condition
}

func (b *behind) add(instance string, rank uint32, condition catalog.Condition) {
	if condition == catalog.Current { // it caught up after the index was read
		condition = catalog.Gap
	}
	switch l := (behindRank{instance, rank, condition}); {
	case b.more, slices.Contains(b.named, l):
	case len(b.named) < maxBehind:
		b.named = append(b.named, l)
	default:
		b.more = true
	}
}

func (b *behind) reset() { *b = behind{named: b.named[:0]} }

// mark makes a response partial. Lost events alone do not.
func (b *behind) mark(m *Completeness, r Searcher) {
	m.EventsLost = b.lost
	b.backlogs = slices.DeleteFunc(b.backlogs, func(x api.Backlog) bool { return x.Replicas && !r.ReadFrom(x.Node) })
	m.Partial = m.Partial || len(b.backlogs)+len(b.named) > 0
}

// appendMissing names the backlogs and ranks that mark has counted.
func (b *behind) appendMissing(dst []string) []string {
	for _, x := range b.backlogs[:min(len(b.backlogs), maxBehind)] {
		dst = append(dst, describeBacklog(x))
	}
	for _, l := range b.named {
		dst = append(dst, "instance "+l.instance+" rank "+strconv.Itoa(int(l.rank))+": "+l.condition.String())
	}
	if b.more {
		dst = append(dst, "and more ranks whose streams are behind")
	}
	return dst
}

func describeBacklog(b api.Backlog) string {
	who := "any instance"
	switch {
	case b.Streams == 1:
		who = "instance " + b.Instance
	case b.Streams > 1:
		who = fmt.Sprintf("instance %s and %d more streams", b.Instance, b.Streams-1)
	}
	what := api.IngestBehind
	if b.Replicas {
		what = api.ReplicaBehind
	}
	return fmt.Sprintf("%s: %s (%s, by up to %v)", who, what, b.Node, b.Age())
}

// JoiningText describes a rank for which catalog.View.Joining holds.
const JoiningText = "not credited until its engine's history has been replayed"
