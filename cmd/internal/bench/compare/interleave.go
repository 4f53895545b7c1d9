package compare

import "iter"

// Interleave yields each repetition with the index of each arm. Every repetition starts with the next arm, so
// that drift on the machine affects all arms alike.
func Interleave(repetitions, arms int) iter.Seq2[int, int] {
	return func(yield func(repetition, arm int) bool) {
		for repetition := range repetitions {
			for turn := range arms {
				if !yield(repetition, (repetition+turn)%arms) {
					return
				}
			}
		}
	}
}
