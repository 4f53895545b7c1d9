package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// restartRig has an engine whose streams last until the test ends them, and clients of a proxy before it.
type restartRig struct {
	*testing.T
	engine  *routingtest.Fake
	address string // of the router
	client  *http.Client
	finish  func() // ends the streams and the traffic

	finished chan struct{}
	clients  sync.WaitGroup
	streams  int
	served   atomic.Int64
	slowest  atomic.Int64 // the longest time.Duration of a short request
}

func newRestartRig(t *testing.T, address string) *restartRig {
	r := &restartRig{T: t, engine: routingtest.NewEngine(t), address: address, finished: make(chan struct{})}
	r.client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}, Timeout: 5 * time.Minute}
	r.finish = sync.OnceFunc(func() {
		close(r.finished)
		r.clients.Wait()
		r.client.CloseIdleConnections()
	})
	t.Cleanup(r.finish)
	r.engine.Handle(request.ChatPath, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for r.pause(50 * time.Millisecond) {
			fmt.Fprint(w, "data: {}\n\n")
			w.(http.Flusher).Flush()
		}
		fmt.Fprint(w, "data: whole\n\n")
	})
	r.engine.Reply(request.CompletionsPath, `{"id":"whole"}`)
	return r
}

// pause reports false once the rig has finished.
func (r *restartRig) pause(d time.Duration) bool {
	select {
	case <-r.finished:
		return false
	case <-time.After(d):
		return true
	}
}

// post returns "" for a whole response. Its body cannot be sent twice, so net/http hides no failure by a retry.
func (r *restartRig) post(client *http.Client, path, body string) (problem string) {
	res, err := client.Post("http://"+r.address+path, "application/json", io.NopCloser(strings.NewReader(body)))
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK || !strings.Contains(string(text), "whole") {
		return fmt.Sprintf("HTTP %d, %v: %.200s", res.StatusCode, err, text)
	}
	return ""
}

var newConnections = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}

func (r *restartRig) short(client *http.Client) (problem string) {
	return r.post(client, request.CompletionsPath, `{"model":"m","prompt":"a"}`)
}

func (r *restartRig) awaitServing() {
	r.Helper()
	await(r.T, 30*time.Second, func() string { return r.short(newConnections) })
}

// beginStream returns once the engine has the request.
func (r *restartRig) beginStream() {
	r.Helper()
	r.streams++
	r.clients.Go(func() {
		if problem := r.post(newConnections, request.ChatPath, `{"model":"m","stream":true,"messages":[]}`); problem != "" {
			r.Errorf("a stream: %s", problem)
		}
	})
	routingtest.Await(r.T, fmt.Sprint(r.streams), func() string { return fmt.Sprint(r.engine.Count(request.ChatPath)) })
}

// beginTraffic sends short requests, on new connections and on kept ones.
func (r *restartRig) beginTraffic() {
	for _, client := range []*http.Client{newConnections, newConnections, r.client, r.client} {
		r.clients.Go(func() {
			for r.pause(5 * time.Millisecond) {
				began := time.Now()
				if problem := r.short(client); problem != "" {
					r.Errorf("a new request: %s", problem)
					return
				}
				r.served.Add(1)
				r.slowest.Store(max(r.slowest.Load(), int64(time.Since(began))))
			}
		})
	}
}

// restartTenTimes leaves a stream with each process. restart returns once the next one serves.
func (r *restartRig) restartTenTimes(restart func()) {
	r.awaitServing()
	r.beginTraffic()
	for range 10 {
		r.beginStream()
		restart()
		before := r.served.Load()
		await(r.T, 30*time.Second, func() string {
			if r.served.Load() < before+20 && !r.Failed() {
				return "no request is served"
			}
			return ""
		})
	}
	r.finish()
	r.Logf("%d streams and %d short requests, of which the slowest took %v", r.streams, r.served.Load(), time.Duration(r.slowest.Load()))
}

func startCommand(t *testing.T, env []string, args ...string) *rig.Process {
	t.Helper()
	p, err := rig.Start(command(t, env, args...), filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Kill() })
	return p
}

func command(t *testing.T, env []string, args ...string) *exec.Cmd {
	binary, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(binary, args...)
	cmd.Env = append(os.Environ(), env...)
	return cmd
}

func awaitLogLine(t *testing.T, p *rig.Process, part string) {
	t.Helper()
	await(t, 30*time.Second, func() string {
		if log := rig.LastLines(p.Log, 200); !strings.Contains(log, part) {
			return fmt.Sprintf("no %q in:\n%s", part, log)
		}
		return ""
	})
}

func reserveAddresses(t *testing.T, n int) []string {
	addresses, err := rig.FreeAddresses(n)
	if err != nil {
		t.Fatal(err)
	}
	return addresses
}

func sendSignal(t *testing.T, p *rig.Process, s os.Signal) {
	t.Helper()
	if err := p.Signal(s); err != nil {
		t.Fatal(err)
	}
}

func statusProblem(url string, want int) string {
	res, err := newConnections.Get(url)
	if err != nil {
		return err.Error()
	}
	res.Body.Close()
	if res.StatusCode != want {
		return url + ": " + res.Status
	}
	return ""
}

func awaitOK(t *testing.T, url string) {
	t.Helper()
	await(t, 30*time.Second, func() string { return statusProblem(url, http.StatusOK) })
}

func TestNextProxyStartsWhileAStreamFinishes(t *testing.T) {
	testtier.System.Require(t)
	for _, kind := range []string{"own node", "own member", "--server"} {
		t.Run(kind, func(t *testing.T) {
			at := reserveAddresses(t, 6)
			r := newRestartRig(t, at[0])
			args := []string{"proxy", r.engine.URL, "--listen", at[0], "--metrics-listen", at[1]}
			switch kind {
			case "own node":
				args = append(args, "--node-listen", at[2])
			case "own member":
				args = append(args, "--node-listen", at[2], "--data", t.TempDir(), "--gossip", at[3], "--raft", at[4], "--link", at[5])
			default:
				startCommand(t, nil, "serve", "--listen", at[2])
				args = append(args, "--server", at[2])
			}
			processes := []*rig.Process{startCommand(t, nil, args...)}
			r.awaitServing()
			for range 2 {
				r.beginStream()
				sendSignal(t, processes[len(processes)-1], syscall.SIGTERM)
				began := time.Now()
				next := startCommand(t, nil, args...)
				processes = append(processes, next)
				awaitLogLine(t, next, "proxy serving")
				r.awaitServing()
				t.Logf("served after %v", time.Since(began))
				awaitOK(t, "http://"+at[1]+"/metrics")
				awaitOK(t, "http://"+at[2]+"/ready")
			}
			r.finish()
			for _, p := range processes[:2] {
				if err := p.Wait(30 * time.Second); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

func TestSecondProxyLeavesARunningOneItsPort(t *testing.T) {
	testtier.System.Require(t)
	r := newRestartRig(t, reserveAddresses(t, 1)[0])
	args := []string{"proxy", r.engine.URL, "--listen", r.address, "--node-listen=127.0.0.1:0"}
	first := startCommand(t, nil, args...)
	r.awaitServing()
	if err := startCommand(t, nil, args...).Wait(30 * time.Second); err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("the second proxy: %v", err)
	}
	r.beginStream()
	sendSignal(t, first, syscall.SIGTERM) // the second one's connection is still in the backlog
	awaitLogLine(t, startCommand(t, nil, args...), "proxy serving")
	r.finish()
}

func TestNextPickerTakesThePortsDuringTheDrainDelay(t *testing.T) {
	testtier.System.Require(t)
	at := reserveAddresses(t, 4)
	r := newRestartRig(t, at[0])
	args := []string{"picker", r.engine.URL, "--listen", at[0], "--health-listen", at[1], "--metrics-listen", at[2], "--node-listen", at[3], "--drain-delay=1h"}
	old := startCommand(t, nil, args...)
	awaitOK(t, "http://"+at[2]+"/ready")
	r.clients.Go(func() {
		for i := 0; r.pause(time.Millisecond); i++ {
			conn, err := net.Dial("tcp", at[i%3])
			if err != nil {
				t.Error(err)
				return
			}
			conn.Close()
		}
	})
	sendSignal(t, old, syscall.SIGTERM)
	awaitLogLine(t, startCommand(t, nil, args...), "picker serving")
	if err := old.Wait(30 * time.Second); err != nil {
		t.Error(err)
	}
	awaitOK(t, "http://"+at[2]+"/ready")
	awaitOK(t, "http://"+at[3]+"/ready")
	r.finish()
}

func TestNextQueryServerWaitsForThePortsOfAStoppingOne(t *testing.T) {
	testtier.System.Require(t)
	at := reserveAddresses(t, 2)
	rank := mockdynamo.NewRank(mockdynamo.Identity{Worker: 1, Publisher: 1}, 4)
	events, err := newSockets(t).NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
	mustSucceed(t, err)
	defer events.Close()
	recovery, stopRecovery, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r dynamo.Request) []byte { return rank.Recover(dst, r.Body) })
	mustSucceed(t, err)
	defer stopRecovery()
	discovery := t.TempDir()
	worker := mockdynamo.Listing{Identity: rank.Identity, Namespace: "dynamo", Model: "m", BlockSize: 16, Endpoint: events.Endpoint(), Recovery: recovery}
	mustSucceed(t, mockdynamo.Write(discovery, worker.Records()))

	env := []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + discovery, "DYN_TCP_RPC_HOST=127.0.0.1"}
	args := []string{"dynamo", "--node-listen", at[0], "--metrics-listen", at[1]}
	old := startCommand(t, env, args...)
	awaitOK(t, "http://"+at[1]+"/ready")
	sendSignal(t, old, syscall.SIGTERM)
	next := startCommand(t, env, args...)
	awaitLogLine(t, next, "serving Dynamo's frontends")
	if err := old.Wait(30 * time.Second); err != nil {
		t.Error(err)
	}
}

// This test signals and waits as kvcluster.service makes systemd do. TestUnitRestartsFailNoRequest has systemd itself.
func TestRestartsAsByTheUnitFailNoRequest(t *testing.T) {
	testtier.System.Require(t)
	at := reserveAddresses(t, 3)
	r := newRestartRig(t, at[0])
	start := func() *rig.Process {
		return startCommand(t, []string{"RESTARTING_UNIT=" + at[0]}, "proxy", r.engine.URL, "--listen", at[0], "--node-listen", at[1], "--metrics-listen", at[2])
	}
	main := start()
	r.restartTenTimes(func() {
		sendSignal(t, main, os.Interrupt)
		if err := main.Wait(30 * time.Second); err != nil {
			t.Fatal(err)
		}
		main = start()
		awaitLogLine(t, main, "proxy serving")
	})
	awaitOK(t, "http://"+at[1]+"/ready")
	main.Kill()
	await(t, 30*time.Second, func() string {
		if r.short(newConnections) == "" {
			return "the proxy has outlived its killed launcher"
		}
		return ""
	})
}

func TestStopAsByTheUnitWaitsForTheStreamsOfEarlierProcesses(t *testing.T) {
	testtier.System.Require(t)
	at := reserveAddresses(t, 2)
	r := newRestartRig(t, at[0])
	start := func() *rig.Process {
		p := startCommand(t, []string{"RESTARTING_UNIT=" + at[0]}, "proxy", r.engine.URL, "--listen", at[0], "--node-listen", at[1])
		awaitLogLine(t, p, "proxy serving")
		return p
	}
	main := start()
	r.awaitServing()
	r.beginStream()
	for range 2 {
		sendSignal(t, main, os.Interrupt)
		mustSucceed(t, main.Wait(30*time.Second))
		main = start()
	}
	awaitOK(t, "http://"+at[1]+"/ready")
	sendSignal(t, main, syscall.SIGTERM)
	awaitLogLine(t, main, "waiting for the requests in flight")
	time.Sleep(2 * time.Second)
	if !main.Running() {
		t.Error("the unit has stopped before the stream's end, so a shutdown of the machine would cut it")
	}
	r.finish()
	mustSucceed(t, main.Wait(30*time.Second))
}

// The next proxy serves before its member has started, and only the member knows the second model.
func TestRestartedProxyWaitsForTheWorkersOfItsCluster(t *testing.T) {
	testtier.System.Require(t)
	at := reserveAddresses(t, 6)
	r := newRestartRig(t, at[0])
	other := routingtest.NewEngine(t)
	other.Reply("/v1/models", `{"data":[{"id":"other"}]}`)
	other.Reply(request.CompletionsPath, `{"id":"whole"}`)
	r.engine.Reply(request.CompletionsPath, `{"id":"the wrong model"}`)
	askOther := func() string {
		return r.post(newConnections, request.CompletionsPath, `{"model":"other","prompt":"a"}`)
	}

	args := []string{"proxy", r.engine.URL, "--listen", at[0], "--node-listen", at[1], "--data", t.TempDir(), "--gossip", at[2], "--raft", at[3], "--link", at[4]}
	old := startCommand(t, nil, args...)
	awaitOK(t, "http://"+at[1]+"/ready")
	register := command(t, nil, "register", "b", "tcp://"+at[5], "--model=other", "--block-size=16", "--serving-url", other.URL, "--server", at[1])
	if out, err := register.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	await(t, 30*time.Second, askOther)

	sendSignal(t, old, syscall.SIGTERM)
	awaitLogLine(t, startCommand(t, nil, args...), "proxy serving")
	if problem := askOther(); problem != "" {
		t.Error(problem)
	}
}

// A gateway sends nothing to a picker that has failed one check of its health.
func TestPickerStaysReadyThroughRestartsAsByTheUnit(t *testing.T) {
	testtier.System.Require(t)
	at := reserveAddresses(t, 3)
	r := newRestartRig(t, at[0])
	start := func() *rig.Process {
		p := startCommand(t, []string{"RESTARTING_UNIT=" + at[0]}, "picker", r.engine.URL, "--plaintext", "--listen", at[0], "--health-listen", at[1], "--node-listen", at[2])
		awaitLogLine(t, p, "routable workers changed")
		return p
	}
	main := start()
	for _, address := range at[:2] {
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		mustSucceed(t, err)
		defer conn.Close()
		r.clients.Go(func() {
			for r.pause(5 * time.Millisecond) {
				health, err := healthv1.NewHealthClient(conn).Check(t.Context(), &healthv1.HealthCheckRequest{Service: "readiness"})
				if health.GetStatus() != healthv1.HealthCheckResponse_SERVING {
					t.Errorf("%s: %v, %v", address, health, err)
					return
				}
			}
		})
	}
	defer r.finish()
	for range 5 {
		sendSignal(t, main, os.Interrupt)
		mustSucceed(t, main.Wait(30*time.Second))
		main = start()
	}
}

func TestHangupEndsNoProcessWithAnAccessLog(t *testing.T) {
	testtier.System.Require(t)
	engine := routingtest.NewEngine(t).URL
	const anyNodePort = "--node-listen=127.0.0.1:0"
	for _, line := range []string{
		"serve --access-log=",
		"proxy " + engine + " " + anyNodePort + " --access-log=",
		"proxy " + engine + " " + anyNodePort + " --node-flag=access-log=",
		"picker " + engine + " " + anyNodePort + " --drain-delay=0 --access-log=",
	} {
		log := filepath.Join(t.TempDir(), "access.log")
		p := startCommand(t, nil, append(strings.Fields(line+log), "--listen=127.0.0.1:0")...)
		awaitLogLine(t, p, "serving")
		if err := os.Rename(log, log+".1"); err != nil {
			t.Fatal(err)
		}
		sendSignal(t, p, syscall.SIGHUP)
		await(t, 30*time.Second, func() string {
			if _, err := os.Stat(log); err != nil {
				return fmt.Sprint(line, ": ", err, "; ", p.Failure())
			}
			return ""
		})
		time.Sleep(500 * time.Millisecond)
		if err := p.Failure(); err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestStalledOrClosedStandardErrorStopsNoRequest(t *testing.T) {
	testtier.System.Require(t)
	address := reserveAddresses(t, 1)[0]
	node := command(t, nil, "serve", "--listen", address)
	stderr, err := node.StderrPipe()
	if err == nil {
		err = rig.StartChild(node)
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = node.Process.Kill() // fails if it has ended
		_ = node.Wait()
	}()
	awaitOK(t, "http://"+address+"/ready")
	client := &http.Client{Timeout: 20 * time.Second}
	auditedCalls := func() {
		for i := range 1500 { // their lines exceed the pipe's buffer
			res, err := client.Post("http://"+address+"/reopen_logs", "", nil)
			if err != nil {
				t.Fatalf("call %d: %v", i, err)
			}
			_, _ = io.Copy(io.Discard, res.Body) // keeps the connection
			res.Body.Close()
		}
	}
	auditedCalls()
	stderr.Close()
	auditedCalls()
}
