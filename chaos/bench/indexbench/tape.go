package indexbench

import (
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

// Tape is an op list stored as flat words. All repetitions read one file, because building the list
// takes five times as long as running it. The file has little-endian words in this order:
//
//	header    magic | operations | contents | keys | evicted | workers | requests | 0
//	ops       4 words each:
//	          kind (8) | has parent (8) | 0 (16) | worker (32)
//	          request (32) | length (32)
//	          offset in contents or evicted (32) | offset in keys (32)
//	          parent
//	contents  local hashes; a store's are those at the end of its query
//	keys      engine hashes of the stores
//	evicted   engine hashes of the removals
//	times     arrival of each request in ns
//
// A tape is read-only and may be read by any number of goroutines.
type Tape struct {
	words                   []uint64
	ops                     []uint64
	contents, keys, evicted []uint64
	times                   []uint64
	workers                 int
}

const (
	tapeMagic  = 0x31455041542d766b // "kv-TAPE1"
	tapeHeader = 8
	tapeOp     = 4
)

// ErrTape: the file is not a tape.
var ErrTape = errors.New("not an op list tape")

// NewTape flattens the list of a trace.
func NewTape(l *oplist.List, tr *trace.Trace) *Tape {
	t := l.Totals()
	var ops, contents, keys, evicted []uint64
	ops = make([]uint64, 0, tapeOp*l.Len())
	contents = make([]uint64, 0, t.QueryHashes)
	keys = make([]uint64, 0, t.StoredBlocks)
	evicted = make([]uint64, 0, t.RemovedBlocks)
	for o := range l.All {
		at, keyAt := len(contents), len(keys)
		switch o.Kind {
		case oplist.Query:
			contents = append(contents, o.Contents...)
		case oplist.Stored:
			at -= len(o.Contents) // the end of the query before it
			keys = append(keys, o.Keys...)
		case oplist.Removed:
			at = len(evicted)
			evicted = append(evicted, o.Keys...)
		}
		ops = append(ops, uint64(o.Kind)|uint64(number(o.HasParent))<<8|uint64(o.Worker)<<32, uint64(o.Request)|uint64(o.Blocks())<<32,
			uint64(at)|uint64(keyAt)<<32, o.Parent)
	}
	words := append(make([]uint64, 0, tapeHeader+len(ops)+len(contents)+len(keys)+len(evicted)+t.Queries),
		tapeMagic, uint64(l.Len()), uint64(len(contents)), uint64(len(keys)), uint64(len(evicted)), uint64(t.Workers), uint64(t.Queries), 0)
	words = append(append(append(append(words, ops...), contents...), keys...), evicted...)
	for i := range t.Queries {
		words = append(words, uint64(tr.Requests[i/l.Config().Copies].Time))
	}
	return parseTape(words)
}

func parseTape(words []uint64) *Tape {
	bench.Require(len(words) >= tapeHeader && words[0] == tapeMagic, ErrTape, "it has no header")
	at := uint64(tapeHeader)
	take := func(n uint64) []uint64 {
		if n > uint64(len(words))-at {
			return nil
		}
		at += n
		return words[at-n : at : at]
	}
	t := &Tape{words: words, ops: take(words[1] * tapeOp), contents: take(words[2]), keys: take(words[3]), evicted: take(words[4]), times: take(words[6]), workers: int(words[5])}
	bench.Require(at == uint64(len(words)), ErrTape, "%d words, its header says %d", len(words), at)
	return t
}

// WriteFile writes the tape to a new file.
func (t *Tape) WriteFile(path string) error {
	raw := unsafe.Slice((*byte)(unsafe.Pointer(&t.words[0])), 8*len(t.words))
	return os.WriteFile(path, raw, 0o600)
}

// OpenTape reads a tape into huge pages, as the allocator of chaos/oplist/chain does. In a mapping of the file, the
// input's TLB misses would count against only one of the indexes. The memory stays until the process exits.
func OpenTape(path string) *Tape {
	f := bench.Must(os.Open(path))
	defer f.Close()
	size := int(bench.Must(f.Stat()).Size())
	bench.Require(size >= 8*tapeHeader && size%8 == 0, ErrTape, "%s has %d bytes", path, size)
	raw := bench.Must(unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON))
	_ = unix.Madvise(raw, unix.MADV_HUGEPAGE) // a hint
	bench.Must(io.ReadFull(f, raw))
	return parseTape(unsafe.Slice((*uint64)(unsafe.Pointer(&raw[0])), size/8))
}

// Len returns the number of operations.
func (t *Tape) Len() int { return len(t.ops) / tapeOp }

// Workers returns the number of workers.
func (t *Tape) Workers() int { return t.workers }

// Queries returns the number of queries, one for each request.
func (t *Tape) Queries() int { return len(t.times) }

// BlockOps returns the number of hashes in queries, stores and removals.
func (t *Tape) BlockOps() int { return len(t.contents) + len(t.keys) + len(t.evicted) }

// At decodes operation i into o without allocating.
func (t *Tape) At(i int, o *oplist.Op) {
	p := (*[tapeOp]uint64)(t.ops[tapeOp*i:])
	o.Kind, o.HasParent, o.Worker = oplist.Kind(p[0]), p[0]>>8&1 != 0, uint32(p[0]>>32)
	o.Request, o.Parent = uint32(p[1]), p[3]
	n, at, keyAt := p[1]>>32, p[2]&(1<<32-1), p[2]>>32
	switch o.Kind {
	case oplist.Query:
		o.Contents, o.Keys = t.contents[at:at+n:at+n], nil
	case oplist.Stored:
		o.Contents, o.Keys = t.contents[at:at+n:at+n], t.keys[keyAt:keyAt+n:keyAt+n]
	case oplist.Removed:
		o.Contents, o.Keys = nil, t.evicted[at:at+n:at+n]
	}
}

// all yields the operations, each of which is valid until the next.
func (t *Tape) all(yield func(*oplist.Op) bool) {
	var op oplist.Op
	for i := range t.Len() {
		if t.At(i, &op); !yield(&op) {
			return
		}
	}
}

// prompts returns the queries that are not empty.
func (t *Tape) prompts() (prompts [][]uint64) {
	for op := range t.all {
		if op.Kind == oplist.Query && len(op.Contents) > 0 {
			prompts = append(prompts, op.Contents)
		}
	}
	return prompts
}

func (t *Tape) shuffledPrompts() [][]uint64 {
	out := t.prompts()
	rand.New(rand.NewPCG(42, 1)).Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out
}

// written returns the number of blocks that are stored or removed.
func (t *Tape) written() int { return len(t.keys) + len(t.evicted) }

// checkHeld checks an index that has applied the whole tape.
func (t *Tape) checkHeld(held, faults uint64) {
	if want := uint64(len(t.keys) - len(t.evicted)); held != want || faults != 0 {
		wrong("%d blocks held, want %d; %d faults", held, want, faults)
	}
}
