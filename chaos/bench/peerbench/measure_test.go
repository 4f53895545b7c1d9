package peerbench

import (
	"errors"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
)

func TestRowsFollowTheGivenPeers(t *testing.T) {
	for _, c := range []struct {
		config compare.Config
		rows   int // 0 = a usage error
	}{
		{compare.Config{Python: "p"}, 8},
		{compare.Config{Chain: "c"}, 3},
		{compare.Config{Python: "p", Chain: "c", Only: []string{"chain"}}, 1},
		{compare.Config{Python: "p", Only: []string{"chain"}}, 0},
		{compare.Config{Python: "p", Only: []string{"lag", "lagg"}}, 0},
		{compare.Config{}, 0},
	} {
		if rows, err := selectRows(&c.config); len(rows) != c.rows || errors.Is(err, bench.ErrJob) != (c.rows == 0) {
			t.Errorf("%+v: %d rows, error %v", c.config, len(rows), err)
		}
	}
}
