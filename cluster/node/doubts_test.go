package node

import (
	"encoding/json"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Discovery adds the field to a registered worker once the cluster knows it.
func TestRegistrationPutsAHybridInDoubt(t *testing.T) {
	steps, err := recorded.Load("sglang-chat")
	if err != nil {
		t.Fatal(err)
	}
	runEngineRig(t, func(r *engineRig) {
		for _, step := range steps[:10] {
			r.publish(step.Batches...)
		}
		before := r.score(steps[0])
		body := `{"instance_id":"w","model_name":"m","block_size":16,"endpoint":"` + rigEndpoint + `","untracked_groups":true}`
		req, w := httptest.NewRequest("POST", "http://localhost/register", strings.NewReader(body)), httptest.NewRecorder()
		req.RemoteAddr = "127.0.0.1:1"
		req.Header.Set("Content-Type", "application/json")
		r.router.Handler().ServeHTTP(w, req)
		if w.Code/100 != 2 || before == 0 || r.score(steps[0]) != before || !strings.Contains(r.doubts(), "untracked_group") {
			t.Fatalf("%d %s; score %d before and %d with the doubts %q", w.Code, w.Body, before, r.score(steps[0]), r.doubts())
		}
		var explanation api.Explanation
		request := queryOf(steps[0])
		request["instance_id"] = "w"
		r.post("/explain", request, &explanation)
		if d := explanation.Doubts[len(explanation.Doubts)-1]; d.Reason != "untracked_group" || !d.TooHigh || d.TooLow || d.Text == "" {
			t.Errorf("/explain has the doubt %+v", d)
		}
	})
}

func TestRoutersReportPutsASilentTierInDoubt(t *testing.T) {
	steps, err := recorded.Load("sglang-chat")
	if err != nil {
		t.Fatal(err)
	}
	runEngineRig(t, func(r *engineRig) {
		r.publish(steps[0].Batches...)
		for i, doubt := range []string{api.DoubtSilentTier, ""} {
			report, _ := json.Marshal(api.RouterReport{
				Name: "p", Kind: "proxy", Group: "default", Boot: 1, Number: uint64(i + 1), Ranks: 1,
				Engines: []api.EngineReport{{Instance: "w", Doubt: doubt}},
			})
			if err := r.router.AcceptReport(report); err != nil {
				t.Fatal(err)
			}
			if got := r.doubts(); strings.Contains(got, api.DoubtSilentTier) != (doubt != "") {
				t.Errorf("doubts %q, want %q", got, doubt)
			}
		}
	})
}

func TestGuaranteesListEveryDoubt(t *testing.T) {
	page, err := os.ReadFile("../../docs/guarantees.md")
	if err != nil {
		t.Fatal(err)
	}
	directions := map[catalog.Direction]string{catalog.TooLow: "Low", catalog.TooHigh: "High", catalog.TooLow | catalog.TooHigh: "Both"}
	for d := range (^catalog.Doubts(0)).Each {
		r := d.Reason()
		if row := "| `" + r.Name + "` | " + directions[r.Direction] + " |"; !strings.Contains(string(page), row) {
			t.Errorf("docs/guarantees.md lacks the row %s", row)
		}
	}
}
