package live

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
)

// unknown is shown for a stream that no ingest node reports. The API calls it pending.
const unknown = "unknown"

// StreamState returns the state of a rank's stream for display.
func StreamState(l api.Listener) string {
	if l.Stream == nil && l.Status == "pending" {
		return unknown
	}
	return l.Status
}

// Remarks returns what is known about a rank's stream, most urgent first, and then its doubts.
func Remarks(l api.Listener) []string {
	if strings.HasPrefix(l.Endpoint, api.UnindexedEndpoint) { // it has no stream, and no score to doubt
		return []string{standInRemark(l)}
	}
	remarks := streamRemarks(l)
	for _, d := range l.Doubts {
		remarks = append(remarks, fmt.Sprintf("score may be %s (%s): %s", d.Direction(), d.Reason, d.Text))
	}
	return remarks
}

func standInRemark(l api.Listener) string {
	if l.ServingURL == "" {
		return "discovery cannot use this pod: " + l.UnindexedReason
	}
	return "stands in for an engine without cache scores: " + cmp.Or(l.UnindexedReason, "see the log of kvcluster discover")
}

func streamRemarks(l api.Listener) []string {
	switch state := StreamState(l); {
	case state == unknown:
		return []string{"no ingest node reports this stream"}
	case l.LastError != "":
		return slices.Concat([]string{l.LastError}, l.Warnings, l.Notes)
	case state == "pending" && len(l.Warnings) == 0:
		return slices.Concat([]string{"connecting"}, l.Notes)
	case len(l.Warnings) > 1 && slices.Index(l.WarningKinds, "silent") == 0: // an idle engine must not hide a loss
		return slices.Concat(l.Warnings[1:], l.Warnings[:1], l.Notes)
	}
	return slices.Concat(l.Warnings, l.Notes)
}

// Role returns a member's Raft role for display.
func Role(m api.Member) string {
	if m.Role == "follower" {
		return "non-voter"
	}
	return m.Role
}
