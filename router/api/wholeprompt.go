package api

import (
	"strconv"
	"strings"
)

// WholePromptHeader carries a WholePrompt as "MATCHED/BLOCKS". It changes Matches, and no score.
const WholePromptHeader = "X-Kvcluster-Whole-Prompt"

// WholePrompt describes a prompt of which a query has only the beginning. The zero value means that it has all.
type WholePrompt struct {
	Blocks  uint32
	Matched uint32 // that the client expects on a rank which holds the whole beginning
}

// String returns the value of WholePromptHeader.
func (w WholePrompt) String() string {
	return strconv.FormatUint(uint64(w.Matched), 10) + "/" + strconv.FormatUint(uint64(w.Blocks), 10)
}

// ParseWholePrompt returns the zero value for an absent or invalid header, which must not fail a query.
func ParseWholePrompt(header string) WholePrompt {
	first, second, ok := strings.Cut(header, "/")
	if !ok {
		return WholePrompt{}
	}
	matched, errMatched := strconv.ParseUint(first, 10, 32)
	blocks, errBlocks := strconv.ParseUint(second, 10, 32)
	if errMatched != nil || errBlocks != nil || matched > blocks {
		return WholePrompt{}
	}
	return WholePrompt{Blocks: uint32(blocks), Matched: uint32(matched)}
}
