package sim

import "slices"

// Shrink removes steps from a schedule as long as fails returns true for the rest. It calls fails at most budget
// times. If that suffices, no single step can be removed from the result.
func Shrink(steps []Step, budget int, fails func([]Step) bool) []Step {
	for size := (len(steps) + 1) / 2; size > 0; {
		dropped := false
		for at := 0; at < len(steps) && budget > 0; {
			budget--
			less := slices.Delete(slices.Clone(steps), at, min(at+size, len(steps)))
			if fails(less) {
				steps, dropped = less, true
			} else {
				at += size
			}
		}
		if budget == 0 {
			break
		}
		if !dropped || size > 1 {
			size /= 2
		}
	}
	return steps
}
