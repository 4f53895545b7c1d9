package api

import (
	"fmt"
	"strings"
)

// CutLink is a live member that another cannot reach directly on the link port.
type CutLink struct {
	From string `json:"from"`
	To   string `json:"to"`
	Via  string `json:"via,omitempty"` // the node that relays; absent if none does
}

// maxCutLinksNamed bounds the pairs in the text of a problem.
const maxCutLinksNamed = 4

// describeCutLinks names each pair once, although both ends report it.
func describeCutLinks(cuts []CutLink) string {
	var pairs []string
	seen := map[[2]string]bool{}
	for _, c := range cuts {
		key := [2]string{min(c.From, c.To), max(c.From, c.To)}
		if seen[key] {
			continue
		}
		seen[key] = true
		relay := "no relay"
		if c.Via != "" {
			relay = "relayed by " + c.Via
		}
		pairs = append(pairs, fmt.Sprintf("%s and %s (%s)", key[0], key[1], relay))
	}
	if more := len(pairs) - maxCutLinksNamed; more > 0 {
		pairs = append(pairs[:maxCutLinksNamed], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(pairs, ", ")
}
