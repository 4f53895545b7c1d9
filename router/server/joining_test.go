package server

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// joiningFixture has the current worker 1 with one block, and worker 2 in its first replay with two.
func joiningFixture(t *testing.T) (f *fixture, prompt string) {
	f = setup(t, Config{})
	f.register("1", 0)
	f.mustPost("/register", `{"instance_id":2,"endpoint":"tcp://e:1","replay_endpoint":"tcp://e:2","model_name":"m","block_size":4}`, 201)
	f.fake.catalog.ExpectReplay(f.fake.index, "2", 0)
	prompt, _, locals := tokens(8)
	f.fake.hold("1", 0, indexer.Device, 0, locals[:1]...)
	f.fake.hold("2", 0, indexer.Device, 0, locals...)
	return f, prompt
}

// setCondition commits a condition of worker 2. No query may run meanwhile, except from onMatch.
func (f *fixture) setCondition(s catalog.Condition) {
	w, _ := f.fake.catalog.View().Worker("2")
	f.fake.index++
	if err := f.fake.catalog.SetCondition(f.fake.index, "2", 0, w.Ranks[0].Incarnation, s); err != nil {
		f.t.Error(err)
	}
}

func TestJoiningWorkerIsNeitherCreditedNorMarked(t *testing.T) {
	newIncarnation := func(f *fixture) {
		w, _ := f.fake.catalog.View().Worker("2")
		f.fake.index++
		old, err := f.fake.catalog.NewIncarnation(f.fake.index, "2", 0, w.Ranks[0].Incarnation)
		if err != nil {
			f.t.Fatal(err)
		}
		f.fake.catalog.ExpectReplay(f.fake.index, "2", 0)
		f.fake.purge(old)
		_, _, locals := tokens(8)
		f.fake.hold("2", 0, indexer.Device, 0, locals...)
	}
	for name, c := range map[string]struct {
		then             func(*fixture)
		credited, marked bool
	}{
		"first replay":   {func(*fixture) {}, false, false},
		"current":        {func(f *fixture) { f.setCondition(catalog.Current) }, true, false},
		"engine restart": {func(f *fixture) { f.setCondition(catalog.Current); newIncarnation(f) }, false, false},
		"later replay":   {func(f *fixture) { f.setCondition(catalog.Current); f.setCondition(catalog.Replaying) }, true, true},
		"current only after the match": {func(f *fixture) {
			f.fake.onMatch = func(*fakeCluster) { f.setCondition(catalog.Current) }
		}, false, false},
		"started over in a failover": {func(f *fixture) {
			f.fake.index++
			f.fake.catalog.FailedOver(f.fake.index, f.fake.catalog.SourceOf("2", 0))
			newIncarnation(f)
			w, _ := f.fake.catalog.View().Worker("2")
			f.fake.index++
			if err := f.fake.catalog.CaughtUp(f.fake.index, "2", 0, w.Ranks[0].Incarnation); err != nil {
				f.t.Fatal(err)
			}
		}, true, true},
	} {
		for _, request := range []string{`"model_name":"m"`, `"model_name":"m","top_k":1`, `"model":"m"`} {
			t.Run(name+" "+request, func(t *testing.T) {
				f, prompt := joiningFixture(t)
				c.then(f)
				a := f.mustPost("/query", fmt.Sprintf(`{"token_ids":[%s],%s}`, prompt, request), 200)
				credited, marked := strings.Contains(a.body, `"2":{`), a.header.Get("X-Kvcluster-Partial") != ""
				if credited != c.credited || marked != c.marked {
					t.Errorf("credited %t, marked %t, want %t and %t: %s", credited, marked, c.credited, c.marked, a.body)
				}
				if !credited && !strings.Contains(a.body, `"1":{`) {
					t.Errorf("the joining worker displaced the current one: %s", a.body)
				}
			})
		}
	}
}

func TestJoiningWorkerIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, prompt := joiningFixture(t)
		s := f.fake.stream("2", 0)
		s.Incarnation, s.Batches, s.Events, s.Sequence, s.Acknowledged = f.fake.index, 8, 8, 7, 7
		shows := func(a response, text string, want bool) {
			t.Helper()
			if strings.Contains(a.body, text) != want {
				t.Errorf("%q is shown: %t, want %t: %s", text, !want, want, a.body)
			}
		}
		check := func(joining, slow bool) {
			t.Helper()
			shows(f.get("/workers"), `"status":"catching_up"`, joining)
			shows(f.get("/workers"), "not credited until", joining)
			shows(f.get("/workers"), `"acknowledged_sequence":7`, !joining)
			shows(f.get("/workers"), "check the replay endpoint tcp://e:2", slow)
			shows(f.get("/status"), `"slow_replay"`, slow)
			shows(f.mustPost("/explain", `{"token_ids":[`+prompt+`],"model_name":"m","instance_id":2}`, 200), "not credited until", joining)
		}
		check(true, false)
		time.Sleep(slowJoin + time.Second)
		check(true, true)
		f.setCondition(catalog.Current)
		check(false, false)
	})
}
