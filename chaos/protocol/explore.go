package protocol

import "fmt"

// Fault is a violation of a guarantee.
type Fault string

// The faults.
const (
	None Fault = ""
	// Over means that a response counts a block that was never stored or whose removal was acknowledged.
	Over Fault = "over"
	// Under means that a complete response omits a block whose store was acknowledged.
	Under Fault = "under"
	// Parity means that the replica differs from the stream after all messages were delivered.
	Parity Fault = "parity"
)

// Model is a state machine for Explore. States are values, and equal states are visited once.
type Model[S comparable] interface {
	// Start returns the initial state.
	Start() S
	// Steps calls to for every state that one step of any actor leads to.
	Steps(s S, to func(step string, next S))
	// Check returns the fault of a state, or None.
	Check(s S) Fault
}

// Result is the outcome of an exploration.
type Result struct {
	States int
	Fault  Fault    // the first fault found, or None
	Trace  []string // a shortest sequence of steps to the fault
}

// String formats the result as one line, followed by the trace.
func (r Result) String() string {
	if r.Fault == None {
		return fmt.Sprintf("%d states, clean", r.States)
	}
	s := fmt.Sprintf("%d states, %s after %d steps:", r.States, r.Fault, len(r.Trace))
	for _, step := range r.Trace {
		s += "\n  " + step
	}
	return s
}

// Explore visits all reachable states breadth first, until one has a fault. It returns an error if there are
// more than limit states, because the exploration then proves nothing.
func Explore[S comparable](m Model[S], limit int) (Result, error) {
	type origin struct {
		from int32
		step string
	}
	start := m.Start()
	states, origins := []S{start}, []origin{{-1, ""}}
	seen := map[S]struct{}{start: {}}
	for i := 0; i < len(states); i++ {
		if fault := m.Check(states[i]); fault != None {
			r := Result{States: len(states), Fault: fault}
			for at := int32(i); origins[at].from >= 0; at = origins[at].from {
				r.Trace = append([]string{origins[at].step}, r.Trace...)
			}
			return r, nil
		}
		m.Steps(states[i], func(step string, next S) {
			if _, known := seen[next]; !known {
				seen[next] = struct{}{}
				states, origins = append(states, next), append(origins, origin{int32(i), step})
			}
		})
		if len(states) > limit {
			return Result{States: len(states)}, fmt.Errorf("more than %d states", limit)
		}
	}
	return Result{States: len(states)}, nil
}
