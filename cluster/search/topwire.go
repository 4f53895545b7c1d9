package search

import (
	"bytes"
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/shard"
)

// An RPC of methodWithTop is one of Method with a preamble in each direction. It needs state.Protocol16.
//
//	request    | series | version | logged exits |       the coordinator's top of this owner, the base; zeros = none
//	           the read's request                        the highest version = no changes are wanted
//
//	response   | series |                                0 = no later top; the read's response follows at once
//	           | version | logged exits | age in ns | map index | map index needed | stripes not covered |
//	           set of unreadable slots
//	           | words of a whole filter 32 | or exits to add to that of the base 32 |, then those
//	           | prefixes |                              samePrefixes = those of the base
//	           each: | hash | depth 32, words of scores 32 |, then the scores as in a response; 0 words = as in the base
//	           the read's response

const samePrefixes = ^uint64(0)

// noChanges is the base of a request that only counts for the popularity of its prefix.
var noChanges = top{topPosition: topPosition{version: math.MaxUint64}}

// appendTopPosition appends the preamble of a request. base may be nil.
func appendTopPosition(b []byte, base *top) []byte {
	if base == nil {
		return appendWords(b, 0, 0, 0)
	}
	return appendWords(b, base.series, base.version, base.logged)
}

// decodeTopPosition splits a request. If the preamble is incomplete, the read's request is empty and so malformed.
func decodeTopPosition(b []byte) (base topPosition, request []byte) {
	r := decoder{b: b}
	base.series = r.word()
	base.version = r.word()
	base.logged = r.word()
	return base, r.b
}

// appendTopUpdate appends the preamble of a response: what a coordinator that has base lacks of t, which may be nil.
func appendTopUpdate(b []byte, t *top, base topPosition, now time.Duration) []byte {
	if t == nil || base == noChanges.topPosition {
		return appendWords(b, 0)
	}
	if now-t.taken > topLifetime || base.series == t.series && base.version >= t.version {
		return appendWords(b, 0)
	}
	if base.series != t.series {
		base = topPosition{}
	}
	b = appendWords(b, t.series, t.version, t.logged, uint64(now-t.taken), t.index, t.needs, uint64(t.except))
	b = appendSet(b, t.unreadable)
	if missed := t.logged - base.logged; base.series != 0 && missed <= min(t.logged, uint64(len(t.exits))) {
		b = appendWords(appendWords(b, missed<<32), t.added[base.logged:]...)
	} else {
		b = appendWords(b, uint64(len(t.exits)))
		for i := range t.exits {
			b = appendWords(b, t.exits[i].Load())
		}
	}
	if t.changed <= base.version {
		return appendWords(b, samePrefixes)
	}
	b = appendWords(b, uint64(len(t.prefixes)))
	for i := range t.prefixes {
		p := &t.prefixes[i]
		scores := p.scores
		if p.changed <= base.version {
			scores = nil
		}
		b = append(appendWords(b, p.hash, uint64(p.depth)|uint64(len(scores)/8)<<32), scores...)
	}
	return b
}

// decodeTopUpdate splits the response to a request that named base, which may be nil. t is nil if the owner has no later
// top. The owner measured the top's age after the request was sent, so counting back from sent errs on the old side.
func decodeTopUpdate(b []byte, base *top, sent time.Duration) (t *top, response []byte, err error) {
	r := decoder{b: b}
	if series := r.word(); series != 0 {
		if base != nil && base.series != series {
			base = nil
		}
		t = &top{topPosition: topPosition{series: series}}
		t.version = r.word()
		t.logged = r.word()
		age := r.word()
		t.taken = sent - time.Duration(age)
		t.index = r.word()
		t.needs = r.word()
		t.except = shard.StripeSet(r.word())
		r.bad = r.bad || age > uint64(topLifetime) || t.except == shard.AllStripes
		r.set(&t.unreadable)
		t.exits = r.exits(base)
		t.prefixes = r.prefixes(base)
	}
	if r.bad {
		return nil, nil, fmt.Errorf("%w: top in a response of %d bytes", errWire, len(b))
	}
	return t, r.b, nil
}

// exits decodes a filter, or adds exits to that of base. Further bits never make the base wrong.
func (r *decoder) exits(base *top) exitFilter {
	head := r.word()
	words := uint64(uint32(head))
	added := head >> 32
	if words == 0 && base != nil {
		for body := r.take(added); len(body) > 0; body = body[8:] {
			base.exits.add(word(body, 0))
		}
		return base.exits
	}
	body := r.take(words)
	r.bad = r.bad || words == 0 || words > maxFilterWords || added != 0
	filter := make(exitFilter, len(body)/8)
	for i := range filter {
		filter[i].Store(word(body, i))
	}
	return filter
}

// prefixes decodes a top's prefixes. Their scores are decoded, and checked, when a query uses them.
func (r *decoder) prefixes(base *top) []topPrefix {
	n := r.word()
	if n == samePrefixes && base != nil {
		return base.prefixes
	}
	if n > maxTopPrefixes {
		r.bad = true
		return nil
	}
	prefixes := make([]topPrefix, n)
	for i := range prefixes {
		p := &prefixes[i]
		p.hash = r.word()
		sizes := r.word()
		p.depth = uint32(sizes)
		if words := sizes >> 32; words > 0 {
			p.scores = bytes.Clone(r.take(words))
		} else if known := base.prefix(p.prefixID); known != nil {
			p.scores = known.scores
		}
		ordered := i == 0 || prefixes[i-1].compare(p.prefixID) < 0
		r.bad = r.bad || p.scores == nil || !ordered
	}
	return prefixes
}
