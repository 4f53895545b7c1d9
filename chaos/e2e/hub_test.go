package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

var machinesBinary = flag.String("machines.binary", "", "binary for the tests in network namespaces and under memory limits; default: this checkout's")

// hubTest tells a hub process which test to run.
type hubTest struct{ Test, Binary, Previous string }

// inHub is set in the process that runs one test in namespaces of its own.
var inHub *hubTest

// serveHub runs that test and exits, if this process is a hub.
func serveHub(m *testing.M) {
	rig.ServeHub(func(_ context.Context, argument string) error {
		if err := json.Unmarshal([]byte(argument), &inHub); err != nil {
			return err
		}
		if err := flag.Set("test.run", "^"+inHub.Test+"$"); err != nil {
			return err
		}
		if m.Run() != 0 {
			return errors.New("the test has failed in its hub; see the output above")
		}
		return nil
	})
}

// machines is a private network of hosts. The test itself is at rig.Hub, which is remote to all of them.
type machines struct {
	*testing.T
	hubTest
	commands int
}

// onMachines runs a top-level test again in a hub, where it calls test. The working directory is then an empty one.
func onMachines(t *testing.T, hosts int, test func(*machines)) {
	if inHub == nil {
		overlap(t, mostlyIdle)
		bin, err := buildOnce()
		if err != nil {
			t.Fatal(err)
		}
		if *machinesBinary != "" {
			bin = *machinesBinary
		}
		argument, _ := json.Marshal(hubTest{t.Name(), bin, previousRelease.binary(t)}) // strings always encode
		if err := rig.RunHub(t.Context(), string(argument)); err != nil {
			t.Fatal(err)
		}
		return
	}
	if err := rig.CreateHosts(hosts); err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	test(&machines{T: t, hubTest: *inHub})
}

// run is t.Run for a part of the test.
func (m *machines) run(name string, test func(*machines)) {
	m.T.Run(name, func(t *testing.T) {
		t.Chdir(t.TempDir())
		test(&machines{T: t, hubTest: m.hubTest})
	})
}

func (m *machines) write(name, content string) {
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		m.Fatal(err)
	}
}

// startAs starts a command line on a host, until the end of the test.
func (m *machines) startAs(bin string, h rig.Host, line string) *rig.Process {
	m.commands++
	log, _ := filepath.Abs(fmt.Sprint(m.commands, ".log")) // the directory exists
	p, err := rig.Start(h.Command(bin, strings.Fields(line)...), log)
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() {
		p.Kill()
		if m.Failed() {
			m.Logf("%s at %s:\n%s", line, h.IP(), rig.LastLines(log, 15))
		}
	})
	return p
}

func (m *machines) start(h rig.Host, line string) *rig.Process { return m.startAs(m.Binary, h, line) }

// command runs a command line to its end.
func (m *machines) command(h rig.Host, line string) (output string, err error) {
	p := m.start(h, line)
	err = p.Wait(20 * time.Second)
	return rig.LastLines(p.Log, 10000), err
}

func (m *machines) mustRun(h rig.Host, line string) string {
	m.Helper()
	output, err := m.command(h, line)
	if err != nil {
		m.Fatalf("%s: %v", line, err)
	}
	return strings.TrimSpace(output)
}

func (m *machines) mustFail(h rig.Host, line, want string) {
	m.Helper()
	if output, err := m.command(h, line); err == nil || !strings.Contains(output, want) {
		m.Errorf("%s: want a failure with %q, got %v:\n%s", line, want, err, output)
	}
}

func (m *machines) terminate(p *rig.Process) {
	m.Helper()
	if err := errors.Join(p.Signal(syscall.SIGTERM), p.Wait(time.Minute)); err != nil {
		m.Fatal(err)
	}
}

// reply is a response, or status 0 and the error.
type reply struct {
	status int
	body   string
	header http.Header
}

// request sends "METHOD host:port/path [body]" from a host, with header pairs.
func (m *machines) request(from rig.Host, line string, pairs ...string) reply {
	method, rest, _ := strings.Cut(line, " ")
	address, body, _ := strings.Cut(rest, " ")
	ctx, cancel := context.WithTimeout(m.Context(), 20*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+address, strings.NewReader(body))
	if err != nil {
		m.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(pairs); i += 2 {
		req.Header.Set(pairs[i], pairs[i+1])
	}
	req.Host = req.Header.Get("Host")
	transport := &http.Transport{DisableKeepAlives: true}
	if from != rig.Hub {
		transport.DialContext = from.Dial
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return reply{body: err.Error()}
	}
	defer res.Body.Close()
	if res.Header.Get("Content-Type") == "application/x-ndjson" { // it never ends
		return reply{status: res.StatusCode}
	}
	text, _ := io.ReadAll(res.Body) // a broken body fails the caller's check
	return reply{res.StatusCode, string(text), res.Header}
}

// expect fails unless a response has a status, and a body with a text.
func (m *machines) expect(r reply, status int, text string) {
	m.Helper()
	if r.status != status || !strings.Contains(r.body, text) {
		m.Errorf("got %d %.400s, want %d with %q", r.status, r.body, status, text)
	}
}

// awaitReply repeats a request until its response has status 200 and a text.
func (m *machines) awaitReply(from rig.Host, line, text string, pairs ...string) {
	m.Helper()
	await(m, time.Minute, func() string {
		if r := m.request(from, line, pairs...); r.status != http.StatusOK || !strings.Contains(r.body, text) {
			return fmt.Sprintf("%s: %d %s, want %q", line, r.status, r.body, text)
		}
		return ""
	})
}

func (m *machines) awaitLog(p *rig.Process, text string) {
	m.Helper()
	await(m, time.Minute, func() string {
		if log := rig.LastLines(p.Log, 1000); !strings.Contains(log, text) {
			return fmt.Sprintf("no %q in:\n%s", text, log)
		}
		return ""
	})
}
