//go:build ondemand

package dynamo

import (
	"context"
	"encoding/base64"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

var stepSeed = flag.Uint64("seed", 2, "of the steps of TestRealVLLMRandomSteps")

// The bounds of the manual.
const (
	repairBound = 3 * time.Second  // until failures end
	statusBound = 10 * time.Second // until status shows those that do not
)

// deployment is one of several namespaces in a site.
type deployment struct {
	*site
	name    string
	node    string
	choice  string
	started int // processes

	servers      []ourProcess
	theirs       *rig.Process // nil = none runs
	theirsTarget string

	requests, failed atomic.Int64
	lastFailure      atomic.Int64 // when that request began, in Unix nanoseconds
}

type ourProcess struct {
	*rig.Process
	shadow bool
}

// deploy starts a frontend and Dynamo's indexer in a namespace, for the workers that startWorkers starts.
func (s *site) deploy(name, node string, startWorkers func(*site)) *deployment {
	own := &site{T: s.T, dir: s.dir, blockSize: s.blockSize, rnd: s.rnd, addPod: s.addPod, etcdURL: s.etcdURL, prefix: name + "-"}
	own.env = slices.Concat(s.env, []string{"DYN_NAMESPACE=" + name})
	d := &deployment{site: own, name: name, node: node}
	startWorkers(own)
	d.startTheirIndexer()
	d.startFrontend()
	return d
}

func (d *deployment) nextName(kind string) string {
	d.started++
	return fmt.Sprint(kind, d.started)
}

// stored returns the values of etcd under a prefix that ends with a slash.
func (s *site) stored(prefix string) (values []string) {
	end := strings.TrimSuffix(prefix, "/") + "0"
	for _, kv := range s.callEtcd("kv/range", object{"key": []byte(prefix), "range_end": []byte(end)}).Get("kvs").Array() {
		value, err := base64.StdEncoding.DecodeString(kv.Get("value").Str)
		must(s.T, err)
		values = append(values, string(value))
	}
	return values
}

// startTheirIndexer returns once the indexer has announced itself.
func (d *deployment) startTheirIndexer() {
	port := d.freePort()
	d.theirs = d.dynamo(d.nextName("theirs"), "router", "--endpoint "+d.name+".backend.generate --router-block-size 16 --serve-indexer", "DYN_TCP_RPC_PORT="+port)
	target := regexp.MustCompile(`127\.0\.0\.1:` + port + `/[^"]*kv_indexer_query`)
	await(d.T, "Dynamo's indexer is announced", func() error {
		d.theirsTarget = target.FindString(fmt.Sprint(d.stored("v1/instances/"+d.name+"/"), d.stored("v1/kvcluster/")))
		return expect("found", d.theirsTarget != "", true)
	})
}

func (d *deployment) startServer(shadow bool) {
	monitoring := d.address()
	p := d.run(d.nextName("ours"), nil, *ourBinary, "dynamo", "--server", d.node, "--metrics-listen", monitoring, fmt.Sprint("--shadow=", shadow))
	must(d.T, p.AwaitHTTP(d.Context(), "http://"+monitoring+"/health"))
	d.servers = append(d.servers, ourProcess{p, shadow})
}

func (d *deployment) endServer(i int, signal syscall.Signal) {
	p := d.servers[i]
	d.servers = slices.Delete(d.servers, i, i+1)
	must(d.T, p.Signal(signal))
	_ = p.Wait(time.Minute) // a kill is an error, and so is a stop without an heir
}

// send sends requests until ctx ends.
func (d *deployment) send(ctx context.Context, tokens []uint32) {
	for ctx.Err() == nil {
		began := time.Now()
		d.requests.Add(1)
		if _, err := d.complete(tokens); err != nil {
			d.failed.Add(1)
			d.lastFailure.Store(began.UnixNano())
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (d *deployment) failsSince(t time.Time) bool { return d.lastFailure.Load() > t.UnixNano() }

func (d *deployment) theirsWorks() bool {
	if d.theirs == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(d.Context(), 10*time.Second)
	defer cancel()
	_, err := mockdynamo.Ask(ctx, &caller, d.theirsTarget, model, nil)
	return err == nil
}

// expectation says whether all requests must succeed, and who must serve them if a switch has chosen.
func (d *deployment) expectation() (works bool, servedBy string) {
	active := slices.ContainsFunc(d.servers, func(p ourProcess) bool { return !p.shadow || d.choice == "kvcluster" })
	leadsElsewhere := func(record string) bool { return !strings.Contains(record, d.theirsTarget) }
	records := d.stored("v1/instances/" + d.name + "/backend/kv_indexer_query/")
	intact := len(records) > 0 && !slices.ContainsFunc(records, leadsElsewhere) // a shadow repairs nothing
	leadsToTheirs := func(record string) bool { return !strings.Contains(record, "/kvcluster/") }
	if d.choice == "dynamo" && slices.ContainsFunc(records, leadsToTheirs) { // nor does a standby
		active = false
	}
	theirs := len(d.servers) > 0 && (active || intact) && d.theirsWorks()
	if d.choice == "kvcluster" && active || d.choice == "dynamo" && theirs {
		servedBy = d.choice
	}
	return active || theirs, servedBy
}

// check observes the deployment after a step that has ended at the given time.
func (d *deployment) check(ended time.Time) {
	d.Helper()
	works, servedBy := d.expectation()
	if works && d.failsSince(ended.Add(repairBound)) {
		d.Errorf("%s: a request failed %v after the step", d.name, time.Unix(0, d.lastFailure.Load()).Sub(ended))
	}
	for {
		status := fetchStatus(d.T, d.node)
		state := status.Get(`deployments.#(name=="` + d.name + `")`)
		critical := strings.Contains(status.Get(criticalProblems).Raw, `deployment \"`+d.name)
		unwatched := len(d.servers) == 0 && (!state.Exists() || state.Get("served_by").Str == "unknown")
		unverified := !works && state.Get("unverified").Exists() // a shadow has started after the crash
		fails := d.failsSince(time.Now().Add(-time.Second))
		var err error
		switch {
		case fails && !critical && !unwatched && !unverified:
			err = fmt.Errorf("requests fail, but status has %s and %s", state, status.Get("problems"))
		case works && (critical || servedBy != "" && state.Get("served_by").Str != servedBy):
			err = fmt.Errorf("it should be served by %q, but status has %s", servedBy, state)
		default:
			last := max(0, time.Unix(0, d.lastFailure.Load()).Sub(ended))
			d.Logf("  %s: must work: %t; last failure after %.1f s; served by %s; critical: %t", d.name, works, last.Seconds(), state.Get("served_by"), critical)
			return
		}
		if time.Since(ended) > statusBound {
			d.Errorf("%s: %v", d.name, err)
			return
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// step is something that can happen to a deployment.
type step struct {
	name     string
	possible bool
	run      func()
}

func (d *deployment) steps(rnd *rand.Rand, outage func()) []step {
	endTheirs := func(signal syscall.Signal) {
		must(d.T, d.theirs.Signal(signal))
		_ = d.theirs.Wait(time.Minute) // a kill is an error
		d.theirs = nil
	}
	switchTo := func(side string) func() {
		return func() {
			if _, err := d.trySwitch(side, "--force", "--wait", "5s", "--drain", "0s"); err == nil {
				d.choice = side
			}
		}
	}
	servers := len(d.servers)
	all := []step{
		{"a query server starts", servers < 2, func() { d.startServer(false) }},
		{"a shadow starts", servers < 2, func() { d.startServer(true) }},
		{"a query server stops", true, func() { d.endServer(rnd.IntN(servers), syscall.SIGTERM) }},
		{"a query server crashes", true, func() { d.endServer(rnd.IntN(servers), syscall.SIGKILL) }},
		{"Dynamo's indexer starts", d.theirs == nil, d.startTheirIndexer},
		{"Dynamo's indexer crashes", d.theirs != nil, func() { endTheirs(syscall.SIGKILL) }},
		{"Dynamo's indexer restarts", d.theirs != nil, func() {
			endTheirs(syscall.SIGTERM)
			d.startTheirIndexer()
		}},
		{"switch to kvcluster", d.choice != "kvcluster", switchTo("kvcluster")},
		{"switch to Dynamo", d.theirs != nil && d.choice != "dynamo", switchTo("dynamo")},
		{"etcd is down for 3 s", true, outage},
	}
	if servers == 0 { // there is nothing to check until one runs
		return all[:2]
	}
	return slices.DeleteFunc(all, func(s step) bool { return !s.possible })
}

// Two deployments share etcd and a node. One has an adapter, so that some starts of Dynamo's indexer refuse its model.
func TestRealVLLMRandomSteps(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.env = append(s.env, "ETCD_LEASE_TTL=60") // Dynamo's processes end with their leases
	node := s.startMember("node").URL
	var worker string
	shop := s.deploy("shop", node, func(s *site) { worker = s.vllm("worker", "--enable-lora") })
	shop.loadAdapter(worker)
	mail := s.deploy("mail", node, func(s *site) { s.mocker("worker", 1, "--endpoint dyn://mail.backend.generate") })
	deployments := []*deployment{shop, mail}

	ctx, stop := context.WithCancel(t.Context())
	var sending sync.WaitGroup
	defer sending.Wait()
	defer stop()
	for _, d := range deployments {
		d.startServer(true)
		tokens := s.prompt(2)
		sending.Go(func() { d.send(ctx, tokens) })
	}
	outage := func() {
		s.etcd.Kill()
		time.Sleep(3 * time.Second)
		s.startEtcd()
	}
	rnd := rand.New(rand.NewPCG(*stepSeed, 0))
	for i := range 30 {
		d := deployments[rnd.IntN(len(deployments))]
		steps := d.steps(rnd, outage)
		chosen := steps[rnd.IntN(len(steps))]
		t.Logf("%s: step %d in %s: %s", time.Now().Format(time.StampMilli), i+1, d.name, chosen.name)
		chosen.run()
		ended := time.Now()
		time.Sleep(repairBound + 2*time.Second)
		for _, d := range deployments {
			d.check(ended)
		}
	}
	for _, d := range deployments {
		t.Logf("%s: %d requests, %d failed", d.name, d.requests.Load(), d.failed.Load())
	}
}

// The fallback restarts beside an adapter. Some of its starts refuse the model.
func TestRealVLLMFallbackRestarts(t *testing.T) {
	s := newSite(t, "etcd", 16)
	node := s.startMember("node").URL
	var worker string
	d := s.deploy("shop", node, func(s *site) { worker = s.vllm("worker", "--enable-lora") })
	d.loadAdapter(worker)
	d.startServer(true)
	d.switchTo("kvcluster")
	for i := range 6 {
		var announced time.Duration
		began := time.Now()
		failed, last := d.during(func() {
			must(t, d.theirs.Signal([]syscall.Signal{syscall.SIGTERM, syscall.SIGKILL}[i%2]))
			_ = d.theirs.Wait(time.Minute) // a kill is an error
			d.startTheirIndexer()
			announced = time.Since(began)
		})
		works := d.theirsWorks()
		t.Logf("the fallback works: %t; it was announced after %v; %d requests failed, the last after %v", works, announced, failed, last)
		if last > announced+repairBound {
			t.Errorf("that is more than %v later", repairBound)
		}
		awaitStatus(t, node, "deployments.0.[served_by,fallback]", map[bool]string{true: `["kvcluster","alive"]`, false: `["kvcluster","broken"]`}[works])
	}
}

func TestRealStopWithoutEtcd(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.env = append(s.env, "ETCD_LEASE_TTL=60")
	s.mocker("worker0", 1, "")
	s.startTheirs("theirs")
	s.startFrontend()
	ours := s.run("ours", nil, *ourBinary, "dynamo", "--shadow", "--node-listen", s.address())
	s.switchTo("kvcluster")
	s.failsNothing("a stop while etcd is down for 15 s", func() {
		s.etcd.Kill()
		must(t, ours.Signal(syscall.SIGTERM))
		time.Sleep(15 * time.Second)
		s.startEtcd()
		must(t, ours.Wait(time.Minute))
	})
}

func TestRealStartAfterTheirDeath(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.mocker("worker0", 1, "")
	theirs := s.startTheirs("theirs")
	s.startFrontend()
	theirs.Kill()
	s.recoversWithin(repairBound, "the start of a query server", func() { s.startQueryServer("ours", "") })
}
