package member

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func FuzzParseShed(f *testing.F) {
	f.Add([]byte("argument\x03\x01"), uint16(9), uint32(8))
	f.Fuzz(func(t *testing.T, req []byte, partitions uint16, p uint32) {
		_, set, err := parseShed(req, int(partitions))
		if set.has(indexer.PartitionID(p)) && (err != nil || req[8+p/8]&(1<<(p%8)) == 0) {
			t.Errorf("partition %d is selected; error %v", p, err)
		}
	})
}
