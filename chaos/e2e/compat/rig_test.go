package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

// A topology has fixed ports, because the Raft state stores node and engine addresses.
// They are below the ephemeral range and below the ports of the end-to-end tests.
type topology struct {
	name        string
	nodes, port int
}

var topologies = []topology{{"one", 1, 10400}, {"three", 3, 10500}}

type cluster struct {
	topology
	t         *testing.T
	bin, dir  string
	processes []*rig.Node
}

func TestMain(m *testing.M) {
	rig.ClearSettings()
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, limit time.Duration, check func() error) {
	t.Helper()
	for deadline := time.Now().Add(limit); ; time.Sleep(100 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("after %v: %v", limit, err)
		}
	}
}

func command(t *testing.T, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", args, err, &stderr)
	}
	return out
}

func newCluster(t *testing.T, bin string, top topology) *cluster {
	// The lock makes concurrent test runs take turns on the fixed ports.
	lock, err := os.OpenFile(filepath.Join(os.TempDir(), "kvcluster-compat-"+top.name+".lock"), os.O_CREATE|os.O_RDONLY, 0o644)
	must(t, err)
	t.Cleanup(func() { lock.Close() })
	must(t, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	c := &cluster{topology: top, t: t, bin: bin, dir: t.TempDir()}
	t.Cleanup(func() {
		for _, p := range c.processes {
			if t.Failed() {
				t.Logf("%s:\n%s", p.Name, rig.LastLines(p.Log, 10))
			}
		}
		rig.StopAll(c.processes)
	})
	return c
}

func (c *cluster) address(offset int) string { return fmt.Sprint("127.0.0.1:", c.port+offset) }
func (c *cluster) url(node int) string       { return "http://" + c.address(4*node) }
func (c *cluster) data(node int) string      { return filepath.Join(c.dir, fmt.Sprint("n", node+1)) }

func (c *cluster) serveFlags(node int) []string {
	var seeds []string
	for i := range c.nodes {
		if c.nodes > 1 {
			seeds = append(seeds, c.address(4*i+1))
		}
	}
	return []string{
		"--name", filepath.Base(c.data(node)), "--data", c.data(node), "--seeds", strings.Join(seeds, ","),
		"--listen", c.address(4 * node), "--gossip", c.address(4*node + 1), "--raft", c.address(4*node + 2), "--link", c.address(4*node + 3),
		"--partitions", "8", "--lanes", "1", "--query-deadline", "2s", "--detection", "10s", "--probe-after", "300ms",
	}
}

func (c *cluster) start(flags ...string) {
	c.processes = nil
	l := rig.Launcher{Command: []string{c.bin}, Dir: c.t.TempDir()}
	for i := range c.nodes {
		p, err := l.Begin(filepath.Base(c.data(i)), append(c.serveFlags(i), flags...)...)
		must(c.t, err)
		c.processes = append(c.processes, p)
	}
	for i, p := range c.processes {
		eventually(c.t, time.Minute, func() error {
			must(c.t, p.Failure())
			r, err := c.request(i, "GET /ready")
			if err == nil && r.Status != http.StatusOK {
				err = fmt.Errorf("%s is not ready: %v", p.Name, r.Body)
			}
			return err
		})
	}
}

type response struct {
	Status int `json:"status"`
	Body   any `json:"body"`
}

// request sends "METHOD /path [JSON body]", or runs "kvcluster ARGS" against the node.
func (c *cluster) request(node int, line string) (response, error) {
	method, rest, _ := strings.Cut(line, " ")
	if method == "kvcluster" {
		args := append([]string{"env", "KVCLUSTER_SERVER=" + c.url(node), c.bin}, strings.Fields(rest)...)
		return response{Body: c.decode(command(c.t, args...))}, nil
	}
	path, body, _ := strings.Cut(rest, " ")
	req, err := http.NewRequest(method, c.url(node)+path, strings.NewReader(body))
	must(c.t, err)
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Accept", "application/json")
	resp, err := (&http.Client{Timeout: 30 * time.Second}).Do(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, c.decode(raw)}, err
}

func (c *cluster) decode(raw []byte) (v any) {
	raw = bytes.ReplaceAll(raw, []byte(c.dir), []byte("DATA"))
	if unmarshal(raw, &v) != nil {
		return string(raw)
	}
	return v
}

func (c *cluster) ok(node int, line string) any {
	c.t.Helper()
	r, err := c.request(node, line)
	if err != nil || r.Status >= 300 {
		c.t.Fatalf("%s: %v %v", line, r, err)
	}
	return r.Body
}

// unmarshal keeps 64-bit hashes exact.
func unmarshal(raw []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber()
	return d.Decode(v)
}

func readJSON[T any](t *testing.T, path string) (v T) {
	raw, err := os.ReadFile(path)
	must(t, err)
	must(t, unmarshal(raw, &v))
	return v
}

func writeJSON(t *testing.T, path string, v any) {
	raw, err := json.MarshalIndent(v, "", " ")
	must(t, err)
	must(t, os.WriteFile(path, append(raw, '\n'), 0o644))
}

func jsonText(v any) string {
	raw, _ := json.Marshal(v) // callers pass only numbers and decoded JSON
	return string(raw)
}
