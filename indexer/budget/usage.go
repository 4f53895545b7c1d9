// Package budget keeps a node within its memory budget (rule N8). It measures the whole process, so every
// allocation draws on the budget without reporting to this package. Components read the Usage to decide whether
// to begin optional work, and the Keeper has blocks dropped as the last resort.
package budget

import "math"

// Process is the memory of the process that runs a node.
type Process interface {
	// Memory returns the budget, and the resident bytes that a garbage collection would not free.
	Memory() (budget, needed uint64)
	// Reclaim returns garbage to the operating system, if the heap is a considerable part of the budget.
	Reclaim()
}

// Usage is a node's memory in bytes. The zero value has no limits.
type Usage struct {
	Budget     uint64 `json:"Budget" msgpack:"Budget"`         // of the process; 0 = none
	Needed     uint64 `json:"Needed" msgpack:"Needed"`         // by the process, including Index and Ingest
	Index      uint64 `json:"Index" msgpack:"Index"`           // the replicas on this node
	IndexLimit uint64 `json:"IndexLimit" msgpack:"IndexLimit"` // limits Index alone; 0 = none
	Ingest     uint64 `json:"Ingest" msgpack:"Ingest"`         // the translators of the streams that this node ingests
}

// Level classifies a Usage.
type Level uint8

// The values of Level.
const (
	Ample Level = iota
	Tight       // the node gives up its caches, and should get no more work
	Full        // the node drops blocks, or is about to
)

// The lowest Utilization of each level. A node that drops blocks stays between 1-dropMargin and 1.
const (
	TightUtilization = 0.85
	FullUtilization  = 0.95
)

// Usable returns the value of Needed above which blocks are dropped. The rest of the budget is for growth between
// two samples, for freed memory that stays resident, and for the kernel's socket buffers.
func (u Usage) Usable() uint64 { return u.Budget - u.Budget/8 }

// Utilization returns the share that the node uses of its nearer limit. Blocks are dropped above 1.
func (u Usage) Utilization() float64 {
	return max(ratio(u.Needed, u.Usable()), ratio(u.Index, u.IndexLimit))
}

// IndexLimitIsNearer reports whether Utilization refers to IndexLimit.
func (u Usage) IndexLimitIsNearer() bool { return u.Utilization() > ratio(u.Needed, u.Usable()) }

// Level returns the level of Utilization.
func (u Usage) Level() Level {
	switch utilization := u.Utilization(); {
	case utilization >= FullUtilization:
		return Full
	case utilization >= TightUtilization:
		return Tight
	}
	return Ample
}

// With predicts the usage after replicas and translators have grown by these bytes, which may be negative.
func (u Usage) With(index, ingest int64) Usage {
	add := func(n uint64, by int64) uint64 { return uint64(max(0, int64(n)+by)) }
	u.Needed, u.Index, u.Ingest = add(u.Needed, index+ingest), add(u.Index, index), add(u.Ingest, ingest)
	return u
}

// ForCache returns how many of the wanted bytes the node spares for data that scores nothing by itself.
func (u Usage) ForCache(wanted int64) int64 {
	if u.Budget > 0 {
		wanted = min(wanted, int64(u.Budget/8))
	}
	if u.Level() > Ample {
		wanted = min(wanted, int64(u.Needed/64))
	}
	return wanted
}

// ForBacklog returns the bytes that unread input may take. The rest waits at the engines, which displaces no blocks.
func (u Usage) ForBacklog() int64 {
	if u.Budget == 0 {
		return math.MaxInt64
	}
	return int64(max(u.Budget/64, (u.Usable()-min(u.Usable(), u.Needed))/2))
}

// Outrun reports whether a process grows faster than it drops blocks. It must then drop before it reads on.
func Outrun(p Process) bool {
	var u Usage
	if p != nil {
		u.Budget, u.Needed = p.Memory()
	}
	return u.Needed > u.Usable()+(u.Budget-u.Usable())/4
}

func ratio(n, of uint64) float64 {
	if of == 0 {
		return 0
	}
	return float64(n) / float64(of)
}

// SmallNode is the number of loops up to which a node has the plain limits on recovery. Beyond it, they grow in proportion.
const SmallNode = 4
