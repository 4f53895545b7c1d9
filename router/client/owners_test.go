package client

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestOwnersGetTheirQueriesWhileSharesStayEven(t *testing.T) {
	const size, queries = 32, 32_000
	for _, c := range []struct {
		name        string
		hot         float64 // the share of one partition
		leastAtHome float64
	}{{"even", 0, 0.9}, {"a tenth on one partition", 0.1, 0.85}, {"all on one partition", 1, 2.0 / size}} {
		random := rand.New(rand.NewPCG(1, 1))
		var nodes []*nodeLoad
		for i := range size {
			nodes = append(nodes, &nodeLoad{name: fmt.Sprint(i), listedWeight: 1})
		}
		now, counts, atHome := time.Now(), make([]int, size), 0
		for range queries {
			pair := random.IntN(size / 2)
			if random.Float64() < c.hot {
				pair = 0
			}
			owners := []string{nodes[2*pair].name, nodes[2*pair+1].name}
			i := pickNode(nodes, owners, now)
			nodes[i].done(outcomeResponded, now, now)
			counts[i]++
			if i/2 == pair {
				atHome++
			}
		}
		if share := float64(atHome) / queries; share < c.leastAtHome || slices.Max(counts)-slices.Min(counts) > maxLead+1 {
			t.Errorf("%s: %.2f of the queries went to an owner, and the nodes got %v", c.name, share, counts)
		}
	}
}

func TestFarOwnerGetsNoExtraQueries(t *testing.T) {
	nodes := []*nodeLoad{{name: "near", listedWeight: 1}, {name: "far", listedWeight: 1, distance: time.Second, restraint: maxRestraint / 2}}
	far := 0
	for now := time.Now(); far < 100 && pickNode(nodes, []string{"far"}, now) == 1; far++ {
		nodes[1].done(outcomeResponded, now, now)
	}
	if far > 0 {
		t.Errorf("the far owner got the first %d queries", far)
	}
}

func TestClientFollowsHintsAndSurvivesWrongOnes(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		hintAt := func(owner string, hosts ...string) {
			for _, host := range hosts {
				f.set(host, fakeNode{hint: api.OwnerHint{Partitions: 1, BlockSize: 4, Owners: []string{owner}}.String()})
			}
		}
		served := func(host string) (n int) {
			for range 12 {
				scores, err := f.client.Query(t.Context(), Query{Model: "m", Hashes: []uint64{7}})
				if err != nil {
					t.Fatal(err)
				}
				if _, ok := scores.Instances[host]; ok {
					n++
				}
			}
			return n
		}
		f.wantEven(t, "a", "b", "c")
		if n := served("a"); n != 4 {
			t.Errorf("without hints, a served %d of 12", n)
		}
		hintAt("a", "b", "c")
		if n := served("a"); n < 11 {
			t.Errorf("the owner served %d of 12", n)
		}
		f.set("b", fakeNode{})
		hintAt("b", "a", "c")
		if n := served("b"); n < 11 {
			t.Errorf("the new owner served %d of 12", n)
		}
		f.set("b", fakeNode{down: true})
		if n := served("a") + served("c"); n == 0 {
			t.Error("no other node served the unreachable owner's queries")
		}
		hintAt("stranger", "a", "c")
		f.wantEven(t, "a", "c")
	})
}
