package ancestry

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestLimitBoundsTheDirectoryAndItsDumps(t *testing.T) {
	var d Directory
	d.Limit(0)
	tokens := make([]uint32, 1000)
	for i := range uint32(20) {
		tokens[0] = i
		d.LearnPrompt(Profile{BlockSize: 1}, VLLMCBOR, tokens, "", "")
	}
	if n := len(d.computed.young) + len(d.computed.old); n < minGeneration || n > 2*minGeneration {
		t.Errorf("the directory has %d blocks", n)
	}
	dump := d.NewDump(0)
	for i := range uint64(3 * minGeneration) {
		if err := dump.Visit(indexer.Extent{Engines: []uint64{minDigest + i}, Locals: []uint64{i}}); (err != nil) != (i >= 2*minGeneration) {
			t.Fatalf("block %d: %v", i, err)
		}
	}
}
