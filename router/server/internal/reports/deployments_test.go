package reports

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func bothHaveWorkers() map[string]bool { return map[string]bool{"shop": true, "mail": true} }

// queryServer sends a report for deployments. A name that ends in ! depends on query servers.
func (r *rig) queryServer(name string, final bool, deployments ...string) {
	r.number++
	report := &api.RouterReport{Name: name, Kind: api.KindDynamo, Group: "default", Number: r.number, Final: final}
	for _, text := range deployments {
		var d api.DeploymentReport
		d.Name, d.Dependent = strings.CutSuffix(text, "!")
		report.Deployments = append(report.Deployments, d)
	}
	r.accept(report)
}

func (r *rig) wantAbandoned(table *Table, when string, want ...string) {
	r.Helper()
	var got []string
	for _, d := range table.Deployments(bothHaveWorkers) {
		if d.Abandoned() {
			got = append(got, d.Name)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.Errorf("%s: %v are abandoned, want %v", when, got, want)
	}
}

func TestWarningsOfAllQueryServersShow(t *testing.T) {
	var d api.Deployment
	for _, state := range []api.DeploymentState{{Unconfirmed: "a"}, {Unverified: "b"}, {}} {
		state.Name = "shop"
		d = withServer(d, "server", api.DeploymentReport{DeploymentState: state})
	}
	if d.Unconfirmed != "a" || d.Unverified != "b" {
		t.Errorf("got %+v", d.DeploymentState)
	}
}

func TestAbandonedDeployments(t *testing.T) {
	run(t, func(r *rig) {
		r.wantAbandoned(r.Table, "without Dynamo")
		r.queryServer("shadow", false, "shop")
		time.Sleep(vanishAfter)
		r.wantAbandoned(r.Table, "after a shadow's crash")

		r.queryServer("a", false, "shop!", "gone!")
		r.queryServer("b", true, "shop!")
		r.wantAbandoned(r.Table, "after one of two has stopped")
		time.Sleep(silentAfter)
		r.queryServer("c", false, "mail")
		r.queryServer("without workers", false)
		r.wantAbandoned(r.Table, "after the other's crash, beside another deployment", "shop")
		time.Sleep(2 * forgetAfter)
		r.wantAbandoned(r.Table, "when all are forgotten", "shop")
		r.cut.Store(true)
		r.wantAbandoned(r.Table, "on a node that is cut off")
		r.cut.Store(false)

		r.queryServer("a", true, "shop")
		r.wantAbandoned(r.Table, "after the traffic has returned to Dynamo's indexer")
	})
}

func TestDependenciesOutliveTheNode(t *testing.T) {
	run(t, func(r *rig) {
		r.queryServer("a", true, "shop!", "mail")
		stale := r.Dependencies()
		const format1 = `deployments 1 {"mail":{"dependent":false,"at":946684800000},"shop":{"dependent":true,"at":946684800000}}`
		restarted := New(func() bool { return false })
		if !restarted.MergeDependencies([]byte(format1)) || restarted.MergeDependencies([]byte(dependenciesPrefix+"[")) {
			t.Fatal("it misjudges a dependencies")
		}
		r.wantAbandoned(restarted, "before a report could arrive")
		time.Sleep(silentAfter)
		r.wantAbandoned(restarted, "after a restart", "shop")

		r.queryServer("a", true, "shop")
		r.MergeDependencies(stale)
		r.wantAbandoned(r.Table, "after news from a node that has missed a report")
		restarted.MergeDependencies(r.Dependencies())
		r.wantAbandoned(restarted, "after news from a node that has not")
	})
}

func TestDependenciesAreBounded(t *testing.T) {
	l := dependencies{}
	for i := range 2 * api.MaxReportDeployments {
		l.note(fmt.Sprint(i), true, time.UnixMilli(int64(i)))
	}
	if _, kept := l[fmt.Sprint(2*api.MaxReportDeployments-1)]; len(l) != api.MaxReportDeployments || !kept {
		t.Errorf("%d entries; the latest is kept: %t", len(l), kept)
	}
}
