package gossip

import (
	"fmt"
	"strconv"
)

// HighestProtocol returns the upper end of the node's protocol range.
func (m Meta) HighestProtocol() int { return max(m.Protocol, m.MaxProtocol) }

// sharesProtocol reports whether the protocol ranges of two nodes overlap.
func (m Meta) sharesProtocol(other Meta) bool {
	return m.Protocol <= other.HighestProtocol() && other.Protocol <= m.HighestProtocol()
}

func (m Meta) protocols() string { return FormatProtocols(m.Protocol, m.HighestProtocol()) }

// FormatProtocols returns a range of protocol versions as "7" or "7 to 8".
func FormatProtocols(lowest, highest int) string {
	if highest <= lowest {
		return strconv.Itoa(lowest)
	}
	return fmt.Sprintf("%d to %d", lowest, highest)
}
