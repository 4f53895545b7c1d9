package bench_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/loadbench"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// Three nodes and two generators each have a network namespace. The nodes are set up as in docs/security.md.
// Whether a load holds depends on the machine, so the test does not ask.
func TestBenchLoadAcrossNamespaces(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	if err := rig.RunHub(t.Context(), buildCommand(t)); err != nil {
		t.Fatal(err)
	}
}

const (
	loadNodes               = 3
	generatorA, generatorB  = rig.Host(4), rig.Host(5)
	loadWorkers, loadWithin = 6, 5 * time.Minute
)

var errLoadTest = errors.New("bench load")

// loadLab is the hub of that test. Its working directory has the secrets and the logs.
type loadLab struct {
	*bench.Scenario
	binary   string
	commands int
}

func serveLoadTest(ctx context.Context, binary string) error {
	return bench.Run(ctx, func(s *bench.Scenario) {
		l := &loadLab{Scenario: s, binary: binary}
		bench.Check(rig.CreateHosts(int(generatorB)))
		bench.Check(os.Chdir("/run"))
		l.startNodes()
		l.checkMistakes()
		l.checkRuns()
		l.await("a status without problems", func() error {
			status := bench.Must(inspect[api.Status](l, "status"))
			problems := slices.DeleteFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "machine_critical" })
			if len(problems) > 0 || status.Models > 0 {
				return fmt.Errorf("%d models, problems: %v", status.Models, problems)
			}
			return nil
		})
	})
}

func (l *loadLab) startNodes() {
	public, private, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().AddDate(1, 0, 0)}
	for h := range rig.Host(loadNodes) {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP((h + 1).IP()))
	}
	for name, content := range map[string][]byte{
		"tls.crt":        pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: bench.Must(x509.CreateCertificate(rand.Reader, template, template, public, private))}),
		"tls.key":        pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: bench.Must(x509.MarshalPKCS8PrivateKey(private))}),
		"cluster.key":    bytes.Repeat([]byte("ab"), 32),
		"query.token":    []byte(rand.Text()),
		"register.token": []byte(rand.Text()),
	} {
		bench.Check(os.WriteFile(name, content, 0o600))
	}
	for h := rig.Host(1); h <= loadNodes; h++ {
		command := "serve"
		if h > 1 {
			command = "join " + rig.Host(1).IP()
		}
		l.start(h, fmt.Sprintf("%s --cluster load --name n%d --data n%[2]d --host %s --listen %[3]s:8090 --key-file cluster.key --tls-cert-file tls.crt "+
			"--tls-key-file tls.key --query-token-file query.token --register-token-file register.token", command, h, h.IP()))
		l.await("a ready node", func() error {
			status, err := inspect[api.Status](l, "status --server "+h.IP())
			if err == nil && !status.Ready {
				return errors.New(status.Reason)
			}
			return err
		})
	}
}

func (l *loadLab) checkMistakes() {
	for flags, want := range map[string]string{
		"--token-file=":                       "--token-file",
		"--token-file query.token":            "requires register",
		"--bind-host " + generatorB.IP():      "check the address",
		"--bind-host 127.0.0.1 --timeout 10s": "choose another address with --bind-host",
	} {
		text, err := l.finish(l.load(generatorA, flags))
		bench.Require(err != nil && strings.Contains(text, want) && !strings.Contains(text, "--clean"), errLoadTest, "%s: want %q, got %v:\n%s", flags, want, err, text)
		bench.Require(len(l.workers()) == 0, errLoadTest, "%s has left workers", flags)
	}
}

// checkRuns kills one run. The next removes its workers, and goes on while a third comes and goes.
func (l *loadLab) checkRuns() {
	const endless = "--max-factor 1 --window 10m"
	killed := l.load(generatorA, endless)
	killedName := l.awaitRun("")
	killed.Kill()
	l.await("the nodes to notice the kill", func() error {
		if slices.ContainsFunc(l.workers(), func(w api.Worker) bool { return w.Listeners["0"].LastError == "" }) {
			return errors.New("a stream has no error")
		}
		return nil
	})

	first := l.load(generatorA, endless)
	firstName := l.awaitRun(killedName)
	text, _ := l.finish(l.load(generatorB, "--client tokens --raise none --window 2s --json --chart second.svg"))
	var second loadbench.Result
	err := json.NewDecoder(strings.NewReader(text[max(0, strings.Index(text, "{\n")):])).Decode(&second)
	bench.Require(err == nil && len(second.Steps) == 1 && second.Checked > 0 && second.Wrong == 0, errLoadTest, "the second run printed:\n%s", text)
	bench.Require(bytes.Contains(bench.Must(os.ReadFile("second.svg")), []byte("Queries/s")), errLoadTest, "the chart has no queries")

	left := l.workers()
	if first.Running() { // it gives up on a machine that holds no load at all
		kept := len(left) == loadWorkers && left[0].Model == firstName
		bench.Require(kept && second.OtherRuns == 1, errLoadTest, "%d other runs, and these workers: %v", second.OtherRuns, left)
		bench.Check(first.Signal(syscall.SIGTERM))
	}
	text, _ = l.finish(first)
	bench.Require(strings.Contains(text, "of the killed run "+killedName) && !strings.Contains(text, "WRONG"), errLoadTest, "the first run printed:\n%s", text)
	bench.Require(len(l.workers()) == 0, errLoadTest, "workers are left after:\n%s", text)
}

// awaitRun waits until the cluster has the connected workers of one new run alone, and returns its name.
func (l *loadLab) awaitRun(previous string) (name string) {
	l.await("the workers of a run", func() error {
		workers := l.workers()
		if len(workers) != loadWorkers || slices.ContainsFunc(workers, func(w api.Worker) bool { return w.Model == previous || w.Status != "active" }) {
			return fmt.Errorf("the workers are %v", workers)
		}
		name = workers[0].Model
		return nil
	})
	return name
}

func (l *loadLab) await(what string, try func() error) {
	err := l.Poll(loadWithin, try)
	bench.Require(err == nil, errLoadTest, "waited for %s: %w", what, err)
}

func (l *loadLab) start(h rig.Host, args string) *rig.Process {
	l.commands++
	return bench.Must(rig.Start(h.Command(l.binary, strings.Fields(args)...), filepath.Join("/run", fmt.Sprint(l.commands, ".log"))))
}

func (l *loadLab) load(h rig.Host, flags string) *rig.Process {
	return l.start(h, fmt.Sprintf("bench load --server %s --ca-file tls.crt --token-file register.token --workers %d --cache-tokens 4096 --prompt-tokens 256 --requests 5 %s",
		rig.Host(2).IP(), loadWorkers, flags))
}

func (l *loadLab) finish(p *rig.Process) (output string, err error) {
	err = p.Wait(loadWithin)
	return string(bench.Must(os.ReadFile(p.Log))), err
}

func (l *loadLab) workers() (workers []api.Worker) {
	l.await("the list of workers", func() (err error) {
		workers, err = inspect[[]api.Worker](l, "workers")
		return err
	})
	return workers
}

// inspect returns the JSON of a command, whose exit code may only say that the cluster has problems.
func inspect[T any](l *loadLab, command string) (result T, err error) {
	cmd := rig.Hub.Command(l.binary, strings.Fields(command+" --json --ca-file tls.crt --token-file query.token")...)
	cmd.Env = append(os.Environ(), "KVCLUSTER_SERVER="+rig.Host(1).IP())
	out, failure := cmd.Output()
	if err := json.Unmarshal(out, &result); err != nil {
		return result, errors.Join(failure, err)
	}
	return result, nil
}
