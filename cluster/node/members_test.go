package node

import (
	"encoding/json"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestDescribeMemberWritesTheBootInHexadecimal(t *testing.T) {
	if got := describeMember(&state.Member{Boot: 0xfedcba9876543210}).Boot; got != "fedcba9876543210" {
		t.Errorf("got %q", got)
	}
}

func TestDescribeShards(t *testing.T) {
	changing := &state.View{
		Members: []state.Member{{Name: "a"}, {Name: "b"}},
		Owners:  [][]state.Owner{{{Name: "a"}, {Name: "b", Except: 1<<64 - 7}}, {}},
		Jobs: []state.Job{
			{ID: 77, Moves: []state.Move{{To: "c", Drop: "b", Except: 1<<64 - 3}, {Partition: 1, Drop: "a"}}, Waiting: map[string]bool{"a": true}},
			{ID: 78},
		},
	}
	progress := []send.Progress{{Job: 77, Open: 3, Replicas: 9, Bytes: 1 << 20, Rate: 1000}}
	held := func(_ int, owner string) int64 { return map[string]int64{"a": 1 << 40, "b": -1}[owner] }
	for v, want := range map[*state.View]string{
		{}: `{"partitions":[],"changes":[]}`,
		changing: `{"partitions":[` +
			`{"partition":0,"owners":[{"name":"a","alive":true,"ready":true,"blocks":1099511627776},` +
			`{"name":"b","alive":false,"ready":false,"stripes":[1,2]}],"blocks":1099511627776,"receivers":["c"]},` +
			`{"partition":1,"owners":[],"blocks":0,"receivers":[]}],"changes":[` +
			`{"id":77,"moves":[{"partition":0,"to":"c","drop":"b","stripes":[1]},{"partition":1,"drop":"a"}],` +
			`"waiting_for":["a"],"copies_done":3,"copies":9,"bytes":1048576,"bytes_per_second":1000},` +
			`{"id":78,"moves":[],"waiting_for":[],"copies_done":0,"copies":0,"bytes":0,"bytes_per_second":0}]}`,
	} {
		got, err := json.Marshal(describeShards(v, map[string]bool{"a": true}, progress, held))
		if err != nil || string(got) != want {
			t.Errorf("got %s, %v\nwant %s", got, err, want)
		}
	}
}
