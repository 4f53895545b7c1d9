package check

import (
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
)

// History is the record of one cluster's chaos run: what the engines held, what the nodes responded, and which faults
// were injected. The checks read nothing else. All times are offsets from its start on one monotonic clock.
type History struct {
	Name     string
	Seed     uint64
	Duration time.Duration
	Workers  []Worker
	// Prompts lists the block IDs of each prompt. Prompts with a common prefix share IDs.
	Prompts [][]int

	Faults        []Fault
	Batches       []Batch    // ordered by At
	Responses     []Response // ordered by Done
	Statuses      []Status
	Listings      []Listing
	Registrations []Registration
	Usage         []Usage
	Stalls        []Stall // ordered by time
	// Crashes are log lines that report a panic, a fatal runtime error or a data race.
	Crashes []string
	// Errors are failures of the traffic itself.
	Errors []string
}

// Worker describes one engine.
type Worker struct {
	Name       string
	Format     string
	Capacity   int  // blocks
	Buffer     int  // batches kept for replay; 0 = no replay endpoint, or one that is always silent
	Duplicates bool // it announces each copy of a block
}

// Batch is one step of an engine. Its changes are read from the cache, not from the events.
type Batch struct {
	At      time.Duration
	Worker  int
	Served  int      // the prompt of the request, or NoPrompt
	Changes []Change `json:",omitempty"`
}

// NoPrompt marks a batch without a request.
const NoPrompt = -1

// Change gives the blocks of a prompt that an engine holds from now on, one bit per block.
type Change struct {
	Prompt int
	Held   uint64
}

// Response is the outcome of one query.
type Response struct {
	Sent, Done time.Duration
	Node       string
	Ready      bool // the node's latest /ready before Sent succeeded
	Prompt     int
	Scores     []int  `json:",omitempty"` // blocks, by worker; nil with Error
	Mark       string `json:",omitempty"` // "partial: ..." or "stale"
	Error      string `json:",omitempty"`
	// Handover means that a slow handover is the only reason for Mark.
	Handover bool `json:",omitempty"`
	// Backlog means that Mark has no reason but unread events, and perhaps a slow handover.
	Backlog bool `json:",omitempty"`
	// MayBeLow and MayBeHigh have the workers that the response puts in doubt, by direction.
	MayBeLow, MayBeHigh []string `json:",omitempty"`
}

// Unmarked reports whether the response claims to be complete.
func (r *Response) Unmarked() bool { return r.Mark == "" && r.Error == "" }

// Status is one response of GET /status.
type Status struct {
	At       time.Duration
	Node     string
	Problems []string `json:",omitempty"`
	// Whole means that the node is ready, all members are alive, all replicas are in sync and
	// no move is in progress.
	Whole   bool
	Striped bool
}

// Quarantine reports whether some member is quarantined or returning.
func (s Status) Quarantine() bool {
	return slices.Contains(s.Problems, "node_quarantined") || slices.Contains(s.Problems, "node_returning")
}

// Listing is one response of GET /workers.
type Listing struct {
	Sent, Done time.Duration
	Node       string
	// Audit marks a listing taken after recovery, when the node must be up to date.
	Audit   bool
	Workers []string
	Cleared []string `json:",omitempty"` // workers with the warning events_lost
	Dropped []string `json:",omitempty"` // workers with the warning memory_limit
	// WithoutReplay has the ingest node of each worker that cannot fail over, or "" if that node has not reported.
	WithoutReplay map[string]string `json:",omitempty"`
}

// Registration is one call of /register or /unregister for a spare worker.
type Registration struct {
	Sent, Done time.Duration
	Worker     string
	Remove     bool
	Outcome    Outcome
}

// Outcome is the result of a Registration.
type Outcome string

// The outcomes.
const (
	Acknowledged Outcome = "acknowledged"
	NotFound     Outcome = "not-found"
	Unknown      Outcome = "unknown" // it may take effect at any later time
)

// Usage is what the nodes consumed after a number of faults; after 0 it is the baseline.
type Usage struct {
	AfterFaults int
	Nodes       []NodeUsage
}

// NodeUsage is read from one node's /metrics.
type NodeUsage struct {
	Node string
	// Memory is the resident size in bytes, with only the live part of the Go heap.
	Memory                          float64
	Descriptors, Goroutines, Blocks float64
}

// Stall is a period in which a node or the recording process waited for a core. Stalls do not overlap.
type Stall struct{ From, To time.Duration }

// Save writes the history as gzip-compressed JSON.
func (h *History) Save(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("save history: %w", err)
	}
	z := gzip.NewWriter(f)
	if err := errors.Join(json.NewEncoder(z).Encode(h), z.Close(), f.Close()); err != nil {
		return fmt.Errorf("save history %s: %w", path, err)
	}
	return nil
}

// LoadHistory reads a file that Save wrote.
func LoadHistory(path string) (*History, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("load history: %w", err)
	}
	defer f.Close()
	h := new(History)
	z, err := gzip.NewReader(f)
	if err == nil {
		err = json.NewDecoder(z).Decode(h)
	}
	if err == nil {
		err = h.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("load history %s: %w; expected a history file written by a chaos run", path, err)
	}
	return h, nil
}

// validate checks the indexes that the checks follow.
func (h *History) validate() error {
	if len(h.Workers) == 0 || h.Duration <= 0 {
		return errors.New("it has no workers or no duration")
	}
	known := func(prompt int) bool { return prompt >= 0 && prompt < len(h.Prompts) }
	for i, b := range h.Batches {
		valid := b.Worker >= 0 && b.Worker < len(h.Workers) && (b.Served == NoPrompt || known(b.Served))
		for _, c := range b.Changes {
			valid = valid && known(c.Prompt)
		}
		if !valid {
			return fmt.Errorf("batch %d names an unknown worker or prompt", i)
		}
	}
	for i, r := range h.Responses {
		if !known(r.Prompt) || r.Error == "" && len(r.Scores) != len(h.Workers) {
			return fmt.Errorf("response %d names an unknown prompt or lacks scores", i)
		}
	}
	return nil
}
