package dynamo

import (
	"bytes"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

func TestScoresThatMayBeTooHighStayOnlyWhereRoutingNeedsThem(t *testing.T) {
	names := []plane.Rank{[]byte("a"), []byte("b"), nil} // the last worker is not Dynamo's
	high := func(reason string, ranks byte) api.RankDoubt {
		return api.RankDoubt{Reason: reason, TooHigh: true, Bits: []byte{ranks}}
	}
	for name, c := range map[string]struct {
		doubts []api.RankDoubt
		want   string
	}{
		"too low":                          {[]api.RankDoubt{{Reason: "missed_stores", TooLow: true, All: true}}, "ab"},
		"one rank":                         {[]api.RankDoubt{high("behind", 0b01)}, "b"},
		"every rank":                       {[]api.RankDoubt{high("unknown_events", 0b11)}, "ab"},
		"a Mamba hybrid":                   {[]api.RankDoubt{{Reason: "untracked_group", TooHigh: true, All: true}}, "ab"},
		"a Mamba hybrid with a new worker": {[]api.RankDoubt{high("untracked_group", 0b01)}, "ab"},
		"a Mamba hybrid that is behind":    {[]api.RankDoubt{high("untracked_group", 0b11), high("behind", 0b10)}, "a"},
	} {
		var got bytes.Buffer
		for _, rank := range new(queryMemory).withoutTooHigh(names, c.doubts) {
			got.Write(rank)
		}
		if got.String() != c.want {
			t.Errorf("%s: scores for %q, want %q", name, &got, c.want)
		}
	}
}

func TestOnlyFrontendsQueriesCountAsTraffic(t *testing.T) {
	var counted bool
	node := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		counted = r.Header.Get(api.UncountedHeader) == ""
		fmt.Fprint(w, `{"instances":{}}`)
	})
	index, err := client.NewWithOptions("node", client.Options{Handler: node})
	if err != nil {
		t.Fatal(err)
	}
	q := &QueryServer{}
	q.cfg.Queries = index
	q.cfg.QueryTimeout = time.Minute
	q.fleet.Store(&fleet{})
	q.blockSizes.Store(&map[indexGroup]uint32{{"g", "m"}: 16})
	for _, marked := range []bool{false, true} {
		request := plane.Request{Path: pathPrefix + "g", Body: testQuery("m", []uint64{1}, marked)}
		if scored := q.score(new(queryMemory), request); !scored || counted == marked {
			t.Errorf("marked %v: scored %v, counted %v", marked, scored, counted)
		}
	}
}
