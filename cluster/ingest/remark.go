package ingest

import (
	"fmt"
	"time"
)

// remarkLifetime is how long the status shows a past event. A lasting fault renews its remark.
const remarkLifetime = time.Minute

// remark is a timestamped error or note for the status.
type remark struct {
	text string
	at   time.Time
}

func (s *source) remark(format string, args ...any) remark {
	s.markDirty()
	return remark{fmt.Sprintf(format, args...), s.loop.tl.Now()}
}

// shown returns the text, or "" once it has expired. It does not expire in the states Failed and Buffering.
func (r remark) shown(now time.Time, state State) string {
	if now.Sub(r.at) > remarkLifetime && state != Failed && state != Buffering {
		return ""
	}
	return r.text
}
