package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
)

// runCommand runs kvcluster to completion and returns its exit code and combined output. After 45 s it kills
// the command and returns -1.
func (c *processes) runCommand(args ...string) (code int, output string) {
	c.tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 45*time.Second)
	defer cancel()
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, c.bin, args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	err := runChild(cmd)
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return -1, "did not end in 45 s\n" + out.String()
	case errors.As(err, &exit):
		return exit.ExitCode(), out.String()
	case err != nil:
		c.tb.Fatal(err)
	}
	return 0, out.String()
}

// lastLine returns the last line of a command's output, which is the error if the command failed.
func lastLine(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	return lines[len(lines)-1]
}

// expectFailure runs a command that must exit with code, and whose last line must contain all of wants.
func (c *processes) expectFailure(what string, code int, wants []string, args ...string) {
	c.tb.Helper()
	got, output := c.runCommand(args...)
	last := lastLine(output)
	if got != code {
		c.tb.Errorf("%s: exit code %d, want %d\n%s", what, got, code, output)
	}
	for _, want := range wants {
		if !strings.Contains(last, want) {
			c.tb.Errorf("%s: says %q, want %q in it", what, last, want)
		}
	}
	if strings.Contains(output, "panic:") || strings.Contains(output, "goroutine ") {
		c.tb.Errorf("%s: a panic\n%s", what, output)
	}
	c.tb.Logf("%s: %s", what, last)
}

// checkAllNodes waits for unmarked responses to a sample of prompts at every node, and compares them with
// the oracle.
func (x *clusterTraffic) checkAllNodes(when string) {
	x.t.Helper()
	n := len(x.fleet.Plan().Trace().Requests)
	for _, url := range x.c.urls() {
		for i := 0; i < n; i += 1 + n/12 {
			await(x.t, 30*time.Second, func() string {
				diff, marked := x.compareOne(url, i)
				if diff != "" && marked == "" {
					x.t.Fatalf("%s: %s, request %d, complete and current: %s", when, url, i, diff)
				}
				if marked != "" {
					return when + ": " + marked
				}
				return ""
			})
		}
	}
}

// expectMembers fails unless /members lists exactly these nodes, with no joining or refused one beside them.
func (c *processes) expectMembers(when string, names ...string) {
	c.tb.Helper()
	ms := c.members()
	if got := sortedNames(ms); fmt.Sprint(got) != fmt.Sprint(names) {
		c.tb.Errorf("%s: members are %v, want %v: %+v", when, got, names, ms)
	}
}

// startForeignGossip starts a gossip node in this process that does not belong to the cluster.
func startForeignGossip(t *testing.T, edit func(*gossip.Config)) *gossip.Gossip {
	t.Helper()
	cfg := gossip.Config{
		Meta: gossip.Meta{
			Name: "outsider", ServerID: strings.Repeat("0a", 16), Boot: 7, Raft: "127.0.0.1:9", Link: "tcp://127.0.0.1:9", Weight: 1,
			Version: "v9.9.9", Protocol: member.Protocol, MaxProtocol: member.MaxProtocol, ClusterID: "OUTSIDERS",
		},
		Bind: "127.0.0.1:0", Advertise: "127.0.0.1", Label: "kvcluster",
	}
	edit(&cfg)
	g, err := gossip.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = g.Close() })
	return g
}

// closedPort returns an address on which nothing listens.
func closedPort(t *testing.T) string {
	free, err := freeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	return free[0]
}

// Operator mistakes are rejected with an explanation and do no harm. Three nodes index a fleet. After each
// mistake the membership is unchanged, and every response is complete and exact.
func TestClusterOperatorMistakes(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	x := startTraffic(t, c, requests(60), 60)
	x.settle()
	members := []string{"n1", "n2", "n3"}
	await(t, 10*time.Second, func() string { // every node, including the bootstrap node, announces the port that the kernel chose
		for name, m := range c.members() {
			if "http://"+m.HTTP != c.nodes[name].url {
				return fmt.Sprintf("%s serves at %s, members are told %s", name, c.nodes[name].url, m.HTTP)
			}
		}
		return ""
	})

	in := func(name string) string { return filepath.Join(c.dir, name) }
	write := func(name, text string) string {
		if err := os.WriteFile(in(name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return in(name)
	}
	join := func(seed, name string, flags ...string) []string {
		return append([]string{"join", seed, "--name", name, "--data", in(name), "--listen", "127.0.0.1:0", "--lanes", "1", "--io-threads", "1"}, flags...)
	}
	// Prepare the data directory of another, stopped cluster, and a copy of a member's directory.
	other := &processes{tb: t, dir: t.TempDir(), bin: c.bin, nodes: map[string]*nodeProcess{}}
	other.start("m1")
	foreign := filepath.Join(other.dir, "m1")
	other.stopAll()
	if err := os.CopyFS(in("copy"), os.DirFS(in("n2"))); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(in("copy/addresses.json")); err != nil {
		t.Fatal(err)
	}
	serves := strings.TrimPrefix(c.nodes["n1"].url, "http://")
	closedAddress := closedPort(t)
	later := startForeignGossip(t, func(g *gossip.Config) { g.Meta.Protocol = member.MaxProtocol + 1 }).Address()
	ahead := startForeignGossip(t, func(g *gossip.Config) { g.Clock = func() time.Time { return time.Now().Add(time.Hour) } }).Address()

	for _, bad := range []struct {
		what  string
		code  int
		wants []string
		args  []string
	}{
		{"another cluster's name", 1, []string{"label", `"other"`}, join(c.seed, "s1", "--cluster", "other")},
		{"a key that nobody has", 1, []string{"key", "the same --key-file"}, join(c.seed, "s2", "--key-file", write("key", strings.Repeat("ab", 32)))},
		{"the name of a member", 1, []string{`"n2"`, "another name"}, join(c.seed, "s3", "--name", "n2")},
		{"the folder of that attempt, under a name that is free, and another mistake", 1, []string{"label", `"other"`}, join(c.seed, "s3", "--cluster", "other")},
		{"an address that resolves to nothing", 1, []string{"no-such-host.invalid"}, join("no-such-host.invalid:7946", "s4")},
		{"an address where nobody is", 1, []string{closedAddress, "Cannot connect"}, join(closedAddress, "s5")},
		{"the HTTP port instead of that of the membership", 1, []string{"not a kvcluster gossip port"}, join(serves, "s6")},
		{"nodes of another version", 1, []string{fmt.Sprint("protocol version ", member.MaxProtocol+1), "v9.9.9", "same release"}, join(later, "s7")},
		{"nodes whose clock is an hour ahead", 1, []string{"clock", "behind", "NTP"}, join(ahead, "s8")},
		{"the HTTP port of another node", 1, []string{serves, "port in use"}, join(c.seed, "s9", "--listen", serves)},
		{"the membership port of another node", 1, []string{c.seed, "--gossip"}, join(c.seed, "s10", "--gossip", c.seed)},
		{"an access log that cannot be written", 1, []string{"access log"}, join(c.seed, "s11", "--access-log", in("no/such"))},
		{"a core that is not there", 1, []string{"CPU 9999"}, join(c.seed, "s12", "--cpus", "9999")},
		{"the folder of a member that runs", 1, []string{"in use by another process"}, join(c.seed, "n2")},
		{"the folder of another member", 1, []string{`the node "n2"`, `"s13"`}, join(c.seed, "s13", "--data", in("copy"))},
		{"a copy of a member's folder", 1, []string{"identity of this node", "copied"}, join(c.seed, "n2", "--data", in("copy"))},
		{"the folder of another cluster", 1, []string{"belongs to the cluster", "empty data directory"}, join(c.seed, "m1", "--data", foreign)},
		{"a file instead of a folder", 1, []string{"is not a directory", "Choose another"}, join(c.seed, "s14", "--data", write("file", "x"))},
		{"a folder below a file", 1, []string{"is not a directory", "Choose another"}, join(c.seed, "s15", "--data", write("file", "x")+"/data")},
		{"the last address is damaged", 1, []string{"addresses.json", "delete"}, func() []string {
			if err := os.Mkdir(in("s16"), 0o700); err != nil {
				t.Fatal(err)
			}
			write("s16/addresses.json", "{")
			return join(c.seed, "s16")
		}()},
	} {
		c.expectFailure(bad.what, bad.code, bad.wants, bad.args...)
		c.expectMembers(bad.what, members...)
		x.checkAllNodes(bad.what)
	}

	// The protocol and clock checks again, with the incompatible node as the one that joins.
	for _, come := range []struct {
		what string
		want error
		edit func(*gossip.Config)
	}{
		{"a node of another version comes", gossip.ErrOtherProtocol, func(g *gossip.Config) { g.Meta.Protocol, g.Meta.ClusterID = member.MaxProtocol+1, "" }},
		{"a node whose clock is an hour behind comes", gossip.ErrClock, func(g *gossip.Config) {
			g.Meta.ClusterID, g.Clock = "", func() time.Time { return time.Now().Add(-time.Hour) }
		}},
	} {
		g := startForeignGossip(t, come.edit)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		err := g.Join(ctx, []string{c.seed})
		cancel()
		if !errors.Is(err, come.want) {
			t.Errorf("%s: %v", come.what, err)
		}
		c.expectMembers(come.what, members...)
		x.checkAllNodes(come.what)
	}

	// Invalid membership commands.
	url := c.nodes["n1"].url
	c.expectFailure("removal of a member that is alive", 1, []string{"n2", "alive", "--force"}, "remove", "n2", "--server", url)
	c.expectFailure("removal of oneself", 1, []string{"n1", "alive"}, "remove", "n1", "--server", url)
	c.expectFailure("removal of nobody", 3, []string{"no such member"}, "remove", "n7", "--server", url)
	c.expectFailure("leave of nobody", 3, []string{"no such member"}, "leave", "n7", "--server", url)
	c.expectFailure("members of a port that is none of HTTP", 4, []string{"HTTP address"}, "members", "--server", c.seed)
	c.expectMembers("at the end", members...)
	x.checkAllNodes("at the end")
	c.awaitBalanced(3)
}

// A node with a damaged data directory does not start, and its error names the file and the remedy. The other
// nodes keep serving. After the remedy the node rejoins and owns partitions again.
func TestClusterDamagedDataDir(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	x := startTraffic(t, c, requests(60), 60)
	x.settle()
	victim := c.findMember(func(m memberView) bool { return m.Role != "leader" })
	dataDir := filepath.Join(c.dir, victim)
	c.kill(victim)
	whole := filepath.Join(c.dir, "whole")
	if err := os.CopyFS(whole, os.DirFS(dataDir)); err != nil {
		t.Fatal(err)
	}
	args := []string{"serve", "--name", victim, "--data", dataDir, "--listen", "127.0.0.1:0", "--lanes", "1", "--io-threads", "1"}
	damage := func(file string, change func([]byte) []byte) {
		t.Helper()
		if err := os.RemoveAll(dataDir); err != nil {
			t.Fatal(err)
		}
		if err := os.CopyFS(dataDir, os.DirFS(whole)); err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dataDir, file)
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		switch changed := change(bytes.Clone(raw)); {
		case changed == nil:
			err = os.Remove(path)
		case bytes.Equal(changed, raw):
			t.Fatalf("%s is what it was", path)
		default:
			err = os.WriteFile(path, changed, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	// Flip every occurrence, because free pages of raft.db may hold old versions of the data.
	flipIn := func(what string) func([]byte) []byte {
		flipped := []byte(what)
		flipped[len(what)/2] ^= 0x10
		return func(b []byte) []byte { return bytes.ReplaceAll(b, []byte(what), flipped) }
	}
	half := func(b []byte) []byte { return b[:len(b)/2] }
	gone := func([]byte) []byte { return nil }
	empty := func([]byte) []byte { return []byte{} }
	for _, bad := range []struct {
		what, file string
		change     func([]byte) []byte
	}{
		{"half of the log", "raft.db", half},
		{"no log", "raft.db", gone},
		{"an empty log", "raft.db", empty},
		{"a flipped bit in an entry of the log", "raft.db", flipIn(victim)},
		{"a flipped bit in the name of the term", "raft.db", func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("CurrentTerm"), []byte("CurrentTerM")) }},
		{"a flipped bit in the term", "raft.db", func(b []byte) []byte {
			return bytes.ReplaceAll(b, []byte("CurrentTerm\x00"), []byte("CurrentTerm\x01"))
		}},
		{"a flipped bit in the identity", "identity.json", flipIn("server_id")},
		{"half of the identity", "identity.json", half},
		{"no identity", "identity.json", gone},
	} {
		damage(bad.file, bad.change)
		wants := []string{filepath.Join(dataDir, bad.file), "Move the directory", "kvcluster remove", "join"}
		c.expectFailure(bad.what, 1, wants, args...)
		x.checkAllNodes(bad.what)
	}

	// Apply the remedy from the error message.
	if err := os.Rename(dataDir, dataDir+".damaged"); err != nil {
		t.Fatal(err)
	}
	await(t, 20*time.Second, func() string {
		if m := c.members()[victim]; m.Alive {
			return fmt.Sprintf("it is dead, and said to be alive: %+v", m)
		}
		return ""
	})
	if code, output := c.runCommand("remove", victim, "--server", c.anyURL()); code != 0 {
		t.Fatalf("remove: exit code %d: %s", code, output)
	}
	c.start(victim)
	c.awaitBalanced(3)
	if m := c.members()[victim]; m.Ready == 0 {
		t.Errorf("it has no share: %+v", m)
	}
	x.checkAllNodes("afterwards")
	x.settle()
}

// Two of three nodes are dead, so Raft commits nothing. A write fails with an error that names the missing
// voters. The last node shuts down on SIGTERM although a request is pending. A node that starts alone reports
// what it waits for, and also shuts down. Then all nodes return.
func TestClusterWithoutQuorum(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	x := startTraffic(t, c, requests(60), 60)
	x.settle()
	c.kill("n2")
	c.kill("n3")
	n1 := c.nodes["n1"]
	lacks := []string{"cannot confirm Raft commit", "1 of 3 voters", "2 are needed", "n2, n3"}
	// Leave and remove are not tried, because a command that fails here may still commit once a quorum returns.
	c.expectFailure("a registration", 1, lacks, "register", "77", "tcp://127.0.0.1:9", "--model", "m", "--block-size", "16", "--server", n1.url)
	for _, subcommand := range []string{"members", "shards", "status"} {
		if code, output := c.runCommand(subcommand, "--server", n1.url); code != 0 {
			t.Errorf("%s: exit code %d: %s", subcommand, code, output)
		}
	}

	sent, result := make(chan struct{}), make(chan string, 1)
	go func() {
		trace := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { close(sent) }})
		body := strings.NewReader(`{"instance_id":78,"endpoint":"tcp://127.0.0.1:9","model_name":"m","block_size":16}`)
		req, err := http.NewRequestWithContext(trace, "POST", n1.url+"/register", body)
		if err == nil {
			req.Header.Set("Content-Type", "application/json")
			var resp *http.Response
			if resp, err = http.DefaultTransport.RoundTrip(req); err == nil {
				resp.Body.Close()
				err = errors.New(resp.Status)
			}
		}
		result <- err.Error()
	}()
	<-sent
	c.stopNode("n1", 15*time.Second)
	t.Logf("who waited was told: %s", <-result)

	free, err := freeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	alone, err := c.begin("n1", "--listen", free[0])
	if err != nil {
		t.Fatal(err)
	}
	missing := []string{"1 of 3 voters", "2 are needed", "n2", "n3"}
	lacking := func(output string, wants ...string) string {
		for _, want := range wants {
			if !strings.Contains(output, want) {
				return want
			}
		}
		return ""
	}
	await(t, 20*time.Second, func() string {
		raw, _ := os.ReadFile(alone.log)
		_, output, _ := strings.Cut(string(raw), "does not serve yet")
		if want := lacking(output, missing...); want != "" {
			return fmt.Sprintf("it does not say %q: %s", want, lastLines(alone.log, 3))
		}
		return ""
	})
	for path, want := range map[string]int{"/health": 200, "/ready": 503, "/status": 200, "/members": 503} {
		if status, body := call(t, "GET", "http://"+free[0]+path, nil, nil); status != want || lacking(body, append(missing, "waiting_for_majority")...) != "" {
			t.Errorf("%s of a node that waits: HTTP %d %s", path, status, body)
		}
	}
	c.expectFailure("members of a node that waits", 4, append(missing, "no node serves yet", "starting"), "members", "--server", free[0])
	for _, args := range [][]string{{"status"}, {"status", "--json"}} { // a live node counts as healthy, because starting the others may depend on that
		if code, output := c.runCommand(append(args, "--server", free[0])...); code != 0 || lacking(output, missing...) != "" {
			t.Errorf("%v of a node that waits: exit code %d\n%s", args, code, output)
		}
	}
	c.nodes["n1"] = alone
	c.stopNode("n1", 15*time.Second)

	c.startAll(nil, "n1", "n2", "n3")
	x.settle()
}

// stopNode sends a node SIGTERM and requires it to exit within limit.
func (c *processes) stopNode(name string, limit time.Duration) {
	c.tb.Helper()
	c.stopNodeWith(name, syscall.SIGTERM, limit)
}

func (c *processes) stopNodeWith(name string, s os.Signal, limit time.Duration) {
	c.tb.Helper()
	p := c.nodes[name]
	c.signal(name, s)
	if err := p.Wait(limit); err != nil {
		c.tb.Errorf("%s %v", name, err)
	}
	delete(c.nodes, name)
}

// A node that is killed at any point of its bootstrap completes the bootstrap after a restart.
func TestClusterInterruptedBootstrap(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	bin, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	for _, after := range []time.Duration{20 * time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond, 600 * time.Millisecond, 900 * time.Millisecond} {
		c := &processes{tb: t, dir: t.TempDir(), bin: bin, nodes: map[string]*nodeProcess{}}
		p, err := c.begin("n1")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(after)
		p.Kill()
		c.start("n1")
		c.stopNode("n1", 15*time.Second)
	}
}

// An interrupt at any point of a first join leaves no member behind. A node that is interrupted after it has
// received its partitions stays a member.
func TestClusterInterruptedJoin(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 2)
	for i, after := range []time.Duration{0, 20 * time.Millisecond, 150 * time.Millisecond, time.Second} {
		name := fmt.Sprint("s", i)
		p, err := c.begin(name)
		if err != nil {
			t.Fatal(err)
		}
		await(t, 20*time.Second, func() string {
			if raw, _ := os.ReadFile(p.log); !bytes.Contains(raw, []byte("joining")) {
				return name + " does not join"
			}
			return ""
		})
		time.Sleep(after)
		c.nodes[name] = p
		c.stopNodeWith(name, os.Interrupt, 15*time.Second)
		await(t, 20*time.Second, func() string {
			if m, there := c.members()[name]; there && m.Phase != "joining" {
				return fmt.Sprintf("interrupted after %v it is a member: %+v\n%s", after, m, lastLines(p.log, 10))
			}
			return ""
		})
	}
	c.awaitBalanced(2)
	c.start("n3")
	c.awaitBalanced(3)
	time.Sleep(3 * time.Second) // long enough for the node to poll its share of partitions twice
	c.stopNodeWith("n3", os.Interrupt, 15*time.Second)
	if _, there := c.members()["n3"]; !there {
		t.Error("n3 was stopped, and is no member any more")
	}
}

// Every command shows a dead member as dead. It cannot leave but can be removed, and a live member can leave.
// With --json, both commands report their result.
func TestClusterDeadMember(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	c.kill("n3")
	await(t, 20*time.Second, func() string {
		if m := c.members()["n3"]; m.Alive {
			return "n3 is still said to be alive"
		}
		return ""
	})
	server := []string{"--server", c.nodes["n1"].url} // n2 will leave
	for what, wants := range map[string][]string{
		"shards": {"n3    NO ", "0 unavailable"}, "status": {"n3 is dead", "partitions under-replicated", "DEAD"}, "members": {"dead"}, "shards --all": {"n3 (dead)"},
	} {
		code, output := c.runCommand(append(strings.Fields(what), server...)...)
		for _, want := range wants {
			if code != 0 || !strings.Contains(output, want) {
				t.Errorf("%s: exit code %d, want %q in\n%s", what, code, want, output)
			}
		}
	}
	c.expectFailure("leave of a dead member", 1, []string{"dead", "kvcluster remove n3"}, append([]string{"leave", "n3"}, server...)...)
	for _, x := range [][3]string{{"remove", "n3", "removed"}, {"leave", "n2", "left"}} {
		code, output := c.runCommand(append([]string{x[0], x[1], "--json"}, server...)...)
		if want := fmt.Sprintf(`{"member":%q,"status":%q}`, x[1], x[2]); code != 0 || lastLine(output) != want {
			t.Errorf("%s: exit code %d, want %s\n%s", x[0], code, want, output)
		}
	}
}
