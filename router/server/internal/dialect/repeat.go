package dialect

import "github.com/kvcluster/kvcluster/router/server/internal/score"

// repeater writes the entries of one list of workers. Most workers below a system prompt differ only in their names, so
// it formats the rest once and copies it.
type repeater struct {
	found  *score.Result
	format func(b []byte, found *score.Result, w *score.Worker) []byte // all that follows the name

	like *score.Worker // nil before the first worker whose entry can repeat
	text []byte        // its entry, in the response
}

func (r *repeater) append(b []byte, w *score.Worker) []byte {
	if !r.found.MayRepeat(w) {
		return r.format(b, r.found, w)
	}
	if r.like != nil && r.found.Alike(w, r.like) {
		return append(b, r.text...)
	}
	start := len(b)
	b = r.format(b, r.found, w)
	if r.found.Alike(w, w) {
		r.like = w
		r.text = b[start:]
	}
	return b
}
