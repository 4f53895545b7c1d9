package ingest

import (
	"fmt"
	"time"
)

// remarkLifetime is how long the status shows a past event. A lasting fault renews its remark.
const remarkLifetime = time.Minute

// remark describes a past event for the status.
type remark struct {
	text string
	at   time.Time
}

func (s *source) remark(format string, args ...any) remark {
	s.markDirty()
	return remark{fmt.Sprintf(format, args...), s.loop.tl.Now()}
}

// shown returns the text until it expires. A stream that is failed or buffering keeps its explanation.
func (r remark) shown(now time.Time, state State) string {
	if now.Sub(r.at) > remarkLifetime && state != Failed && state != Buffering {
		return ""
	}
	return r.text
}
