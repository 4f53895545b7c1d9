package deploy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// localCompose runs the compose file without containers. Each kvcluster service is a process on its own
// loopback address. Only the test goroutine uses it.
type localCompose struct {
	t        *testing.T
	binary   string
	dir      string
	subnet   string // replaces 10.77.0 in the file's addresses
	services map[string]service
	health   []string // arguments of the image's healthcheck
	running  map[string]*exec.Cmd
}

// composeUp starts the compose file's services in dependency order, twice. The second time the nodes have
// their data directories, and none has a quorum alone. Finally one node starts after losing its directory.
func composeUp(t *testing.T, f files, binary string) {
	var c compose
	if err := fromYAML(f["compose.yaml"], &c); err != nil {
		t.Fatal(err)
	}
	p := &localCompose{
		t: t, binary: binary, dir: t.TempDir(), subnet: fmt.Sprintf("127.%d.%d", 1+rand.IntN(254), rand.IntN(255)), services: c.Services, running: map[string]*exec.Cmd{},
	}
	_, health, _ := strings.Cut(f["Dockerfile"], "\nHEALTHCHECK")
	_, health, _ = strings.Cut(health, "CMD ")
	health, _, _ = strings.Cut(health, "\n")
	if err := json.Unmarshal([]byte(health), &p.health); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(p.dir, "key"), bytes.Repeat([]byte("ab"), 32), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.down(syscall.SIGKILL) })
	for _, end := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} { // a power failure, then docker compose stop
		when := "first"
		if end == syscall.SIGTERM {
			when = "second"
		}
		p.up()
		p.await(when+" start: all workers are active", func() string {
			out := p.run("n3", "workers", "--json")
			if n := strings.Count(out, `"status":"active"`); n < 8 {
				return fmt.Sprintf("%d of them: %s", n, out)
			}
			return ""
		})
		if out := p.run("n1", "members"); strings.Count(out, "active") != 3 {
			t.Errorf("%s start: members are\n%s", when, out)
		}
		p.checkAccess()
		p.down(end)
	}
	if err := os.RemoveAll(filepath.Join(p.dir, "n1")); err != nil {
		t.Fatal(err)
	}
	p.start("n1")
	p.await("n1, alone and without its volume, founds nothing and says for whom it waits", func() string {
		if out := p.run("n1", p.health[1:]...); !strings.Contains(out, "may already have a cluster") {
			return out
		}
		return ""
	})
}

// checkAccess calls a node from an address other than 127.0.0.1, as Docker's published ports and the other services do.
func (p *localCompose) checkAccess() {
	query, err := p.command("n1", "token", "query").Output()
	if err != nil {
		p.t.Fatal(err)
	}
	ofWorkers, err := os.ReadFile(filepath.Join(p.dir, "token", "token"))
	if err != nil {
		p.t.Fatal(err)
	}
	gateway := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(p.subnet + ".1")}}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: gateway.DialContext, DisableKeepAlives: true}}
	for _, c := range []struct {
		method, path, token string
		want                int
	}{
		{"GET", "/metrics", "", http.StatusOK},
		{"GET", "/status", "", http.StatusUnauthorized},
		{"GET", "/status", strings.TrimSpace(string(query)), http.StatusOK},
		{"POST", "/snapshot", strings.TrimSpace(string(ofWorkers)), http.StatusForbidden},
	} {
		request, _ := http.NewRequest(c.method, "http://"+p.subnet+".11:8090"+c.path, nil) // the URL is valid
		if c.token != "" {
			request.Header.Set("Authorization", "Bearer "+c.token)
		}
		response, err := client.Do(request)
		if err != nil {
			p.t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != c.want {
			p.t.Errorf("%s %s with the token %q: status %d, want %d", c.method, c.path, c.token, response.StatusCode, c.want)
		}
	}
}

// up runs the services that exit, and then starts each other one once its dependencies are healthy.
func (p *localCompose) up() {
	p.t.Helper()
	for name, s := range p.services {
		if !s.exits() {
			continue
		}
		if out, err := p.command(name, s.Command...).CombinedOutput(); err != nil {
			p.t.Fatalf("%s: %v: %s", name, err, out)
		}
	}
	for len(p.running) < 4 {
		var next []string
		for name, s := range p.services {
			started := func(on string) bool { return p.running[on] != nil || p.services[on].exits() }
			if s.Image == "kvcluster" && !started(name) && !slices.ContainsFunc(keys(s.DependsOn), func(on string) bool { return !started(on) }) {
				next = append(next, name)
			}
		}
		if len(next) == 0 {
			p.t.Fatalf("services wait for each other: %v run", keys(p.running))
		}
		for _, name := range next {
			for on := range p.services[name].DependsOn {
				if p.services[on].exits() {
					continue
				}
				p.await(on+" is healthy, so that "+name+" can start", func() string {
					if out, err := p.command(on, p.health[1:]...).CombinedOutput(); err != nil {
						return fmt.Sprintf("%v: %s", err, out)
					}
					return ""
				})
			}
		}
		for _, name := range next {
			p.start(name)
		}
	}
}

// command returns a command with a service's environment and address.
func (p *localCompose) command(name string, args ...string) *exec.Cmd {
	s := p.services[name]
	address := strings.ReplaceAll(s.address(), "10.77.0", p.subnet)
	volume, _, _ := strings.Cut(s.Volumes[0], ":")
	volume = filepath.Join(p.dir, volume)
	if err := os.MkdirAll(volume, 0o750); err != nil {
		p.t.Fatal(err)
	}
	in := strings.NewReplacer("10.77.0", p.subnet, "0.0.0.0", address, "/var/lib/kvcluster", volume, "/run/secrets/kvcluster_key", filepath.Join(p.dir, "key"))
	cmd := exec.Command(p.binary)
	for _, a := range args {
		cmd.Args = append(cmd.Args, in.Replace(a))
	}
	cmd.Env = []string{"KVCLUSTER_SERVER=http://" + address + ":8090"}
	for k, v := range s.Environment {
		cmd.Env = append(cmd.Env, k+"="+in.Replace(v))
	}
	return cmd
}

func (p *localCompose) start(name string) {
	p.t.Helper()
	cmd := p.command(name, p.services[name].Command...)
	log, err := os.OpenFile(filepath.Join(p.dir, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		p.t.Fatal(err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	p.running[name] = cmd
}

func (p *localCompose) run(name string, args ...string) string {
	out, err := p.command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%v: %s", err, out)
	}
	return string(out)
}

// down stops all services, dependents first.
func (p *localCompose) down(signal syscall.Signal) {
	for len(p.running) > 0 {
		var last []string
		for name := range p.running {
			if !slices.ContainsFunc(keys(p.running), func(o string) bool { _, waits := p.services[o].DependsOn[name]; return waits }) {
				last = append(last, name)
			}
		}
		for _, name := range last {
			_ = p.running[name].Process.Signal(signal)
		}
		for _, name := range last {
			if err := p.running[name].Wait(); err != nil && signal == syscall.SIGTERM {
				p.t.Errorf("%s ended with %v: %s", name, err, p.logTail(name))
			}
			delete(p.running, name)
		}
	}
}

func (p *localCompose) await(what string, lacks func() string) {
	p.t.Helper()
	start := time.Now()
	end := start.Add(40 * time.Second)
	for {
		lack := lacks()
		if lack == "" {
			p.t.Logf("after %v: %s", time.Since(start).Round(time.Millisecond), what)
			return
		}
		if time.Now().After(end) {
			for name := range p.running {
				p.t.Logf("%s: %s", name, p.logTail(name))
			}
			p.t.Fatalf("not within 40 s: %s: %s", what, lack)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (p *localCompose) logTail(name string) string {
	raw, _ := os.ReadFile(filepath.Join(p.dir, name+".log"))
	return string(raw[max(0, len(raw)-2000):])
}

func keys[V any](m map[string]V) (out []string) {
	for k := range m {
		out = append(out, k)
	}
	return out
}
