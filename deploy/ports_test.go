package deploy

import (
	"encoding/hex"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

var portsBinary = flag.String("ports.binary", "", "set by TestPorts for its run in a network namespace")

// portsHost is the namespace's only address beyond loopback.
const portsHost = "10.99.0.1"

// portRow is one row of the README's table.
type portRow struct {
	commands []string // none = any node
	setBy    string
	sockets  []string // HOST:PORT, with /udp for UDP; none = off by default
	several  bool     // the last socket occurs any number of times
}

func (r portRow) covers(command string) bool {
	if r.commands == nil {
		return slices.Contains([]string{"serve", "join", "proxy", "picker", "dynamo"}, command)
	}
	return slices.Contains(r.commands, command)
}

func readPortTable(t *testing.T) (rows []portRow) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	quoted := func(cell string) (words []string) {
		for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cell, -1) {
			words = append(words, m[1])
		}
		return words
	}
	_, table, _ := strings.Cut(string(readme), "\n| Commands | Set by |")
	table, _, _ = strings.Cut(table, "\n\n")
	for _, line := range strings.Split(table, "\n")[2:] {
		cells := strings.Split(line, "|")
		rows = append(rows, portRow{
			commands: quoted(cells[1]),
			setBy:    strings.TrimSpace(cells[2]),
			sockets:  quoted(cells[3]),
			several:  strings.Contains(strings.ToLower(cells[3]), "several"),
		})
	}
	return rows
}

// portCase is a command line, and the rows that apply to it. A row is named by a part of its second cell.
// After an equals sign follows the address that the command line gives it.
type portCase struct {
	command, args string
	rows          []string
	host          string // the table's HOST; default portsHost
}

const (
	apiRow    = "A node's `--listen`"
	memberRow = "A member's"
)

// The upper-case words are replaced with the test's files and servers. DATA is a new directory each time.
var portCases = []portCase{
	{command: "serve", rows: []string{apiRow}},
	{command: "serve", args: "--data DATA", rows: []string{apiRow, memberRow}, host: "127.0.0.1"},
	{command: "serve", args: "--port 13333 --pprof 127.0.0.1:6060 --block-size 16 --workers 1=tcp://*:5557",
		rows: []string{"`--port`=*:13333", "`--pprof`=127.0.0.1:6060", "A registered endpoint=*:5557"}},
	{command: "join", args: portsHost + ":17946 --name second --data DATA --key-file KEY", rows: []string{apiRow, memberRow}},
	{command: "proxy", args: "INDEX", rows: []string{"The proxy's"}},
	{command: "proxy", args: "ENGINE --data DATA --metrics-listen :9090", rows: []string{"The proxy's", apiRow, memberRow, "`--metrics-listen`=*:9090"}, host: "127.0.0.1"},
	{command: "picker", args: "INDEX", rows: []string{"The picker's"}},
	{command: "picker", args: "ENGINE --data DATA --metrics-listen :9090 --health-listen :9003",
		rows: []string{"The picker's", apiRow, memberRow, "`--metrics-listen`=*:9090", "`--health-listen`=*:9003"}, host: "127.0.0.1"},
	{command: "discover", args: "INDEX --selector app=engine --kubeconfig KUBECONFIG"},
	{command: "top", args: "INDEX"},
	{command: "demo", args: "--workers 1", rows: []string{"The demo's"}},
	{command: "mock", args: "--workers 2 --requests 1 --stay", rows: []string{"`--base-port`"}},
	{command: "replay", args: "RECORDING --stay", rows: []string{"`--endpoint`"}},
	{command: "bench load", args: "INDEX --workers 2 --cache-tokens 32768 --requests 1 --raise none --window 1m --force", rows: []string{"The benchmark's"}},
	{command: "switch", args: "--dry-run", rows: []string{"`--response-port`"}},
	{command: "dynamo", args: "--shadow INDEX", rows: []string{"`--rpc-port`", "`--response-port`"}},
	{command: "dynamo", args: "--shadow --data DATA --host " + portsHost + " --key-file KEY --metrics-listen :9090",
		rows: []string{"`--rpc-port`", "`--response-port`", apiRow, memberRow, "`--dynamo-recovery-port`", "`--metrics-listen`=*:9090"}},
}

// TestPorts starts each command where its default ports are free, and compares its sockets with the README's table.
func TestPorts(t *testing.T) {
	testtier.System.Require(t)
	if *portsBinary == "" {
		rerunInNamespace(t)
		return
	}
	table, site := readPortTable(t), newPortSite(t)
	tested := map[string]bool{}
	for _, c := range portCases {
		t.Run(c.command, func(t *testing.T) {
			var want wantedSockets
			for _, name := range c.rows {
				name, given, _ := strings.Cut(name, "=")
				i := slices.IndexFunc(table, func(r portRow) bool { return strings.Contains(r.setBy, name) })
				if i < 0 || !table[i].covers(c.command) {
					t.Fatalf("the table lacks %s for %s", name, c.command)
				}
				tested[table[i].setBy] = true
				want.add(table[i], given, c.host)
			}
			want.await(t, site.start(t, c.command+" "+c.args))
		})
	}
	for _, row := range table {
		if !tested[row.setBy] {
			t.Errorf("no case opens the port of %s", row.setBy)
		}
	}
}

func rerunInNamespace(t *testing.T) {
	const setUp = `PATH=$PATH:/usr/sbin:/sbin && ip link set lo up && ip address add ` + portsHost + `/32 dev lo && exec "$@"`
	test, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"--net", "sh", "-c", setUp, "sh", test, "-test.run", "^TestPorts$", "-test.v", "-ports.binary", compile(t)}
	if os.Getuid() != 0 {
		args = slices.Insert(args, 0, "--map-root-user")
	}
	out, err := exec.CommandContext(t.Context(), "unshare", args...).CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !strings.Contains(string(out), "--- PASS: TestPorts ") {
		t.Fatalf("in the namespace: %v", err)
	}
}

// wantedSockets has patterns in the table's form, with HOST replaced.
type wantedSockets struct {
	once    []string
	several []string
}

func (w *wantedSockets) add(row portRow, given, host string) {
	if given != "" {
		w.once = append(w.once, given)
	}
	if host == "" {
		host = portsHost
	}
	for _, socket := range row.sockets {
		w.once = append(w.once, strings.Replace(socket, "HOST", host, 1))
	}
	if row.several {
		w.several = append(w.several, w.once[len(w.once)-1])
	}
}

// compare pairs sockets with patterns, fixed ports first.
func (w *wantedSockets) compare(sockets []string) (unlisted, missing []string) {
	missing = slices.Clone(w.once)
	for _, socket := range sockets {
		free := socket[:strings.LastIndexByte(socket, ':')] + ":free"
		i := slices.Index(missing, socket)
		if i < 0 {
			i = slices.Index(missing, free)
		}
		if i >= 0 {
			missing = slices.Delete(missing, i, i+1)
		} else if !slices.Contains(w.several, free) {
			unlisted = append(unlisted, socket)
		}
	}
	return unlisted, missing
}

// await requires exactly the wanted sockets once the command has printed something, for long enough that a late one shows.
func (w *wantedSockets) await(t *testing.T, p *rig.Process) {
	const hold = 2 * time.Second
	began := time.Now()
	for since := began; time.Since(since) < hold; time.Sleep(50 * time.Millisecond) {
		unlisted, missing := w.compare(listeningSockets(t, p.PID()))
		if len(unlisted)+len(missing) > 0 || rig.LastLines(p.Log, 1) == "" {
			since = time.Now()
		}
		if !p.Running() || time.Since(began) > time.Minute {
			t.Fatalf("not in the table: %v; not open: %v; running: %v\n%s", unlisted, missing, p.Running(), rig.LastLines(p.Log, 15))
		}
	}
}

// socketInodes returns the sockets of a process and its descendants. Any of them may end meanwhile.
func socketInodes(pid string) (inodes []string) {
	descriptors, _ := filepath.Glob("/proc/" + pid + "/fd/*")
	for _, descriptor := range descriptors {
		target, _ := os.Readlink(descriptor)
		if inode, ok := strings.CutPrefix(target, "socket:["); ok {
			inodes = append(inodes, strings.TrimSuffix(inode, "]"))
		}
	}
	lists, _ := filepath.Glob("/proc/" + pid + "/task/*/children")
	for _, list := range lists {
		children, _ := os.ReadFile(list)
		for child := range strings.FieldsSeq(string(children)) {
			inodes = append(inodes, socketInodes(child)...)
		}
	}
	return inodes
}

// listeningSockets returns listening TCP sockets and unconnected UDP sockets, in the table's form.
func listeningSockets(t *testing.T, pid int) (sockets []string) {
	inodes := socketInodes(strconv.Itoa(pid))
	for _, kind := range []struct{ file, state, suffix string }{{"tcp", "0A", ""}, {"tcp6", "0A", ""}, {"udp", "07", "/udp"}, {"udp6", "07", "/udp"}} {
		table, err := os.ReadFile("/proc/self/net/" + kind.file)
		if err != nil && !os.IsNotExist(err) { // the kernel may lack IPv6
			t.Fatal(err)
		}
		for line := range strings.Lines(string(table)) {
			if fields := strings.Fields(line); fields[3] == kind.state && slices.Contains(inodes, fields[9]) {
				sockets = append(sockets, decodeAddress(fields[1])+kind.suffix)
			}
		}
	}
	return sockets
}

// decodeAddress reads the kernel's form, in which each 32-bit word of the address is little-endian.
func decodeAddress(field string) string {
	hexHost, hexPort, _ := strings.Cut(field, ":")
	raw, _ := hex.DecodeString(hexHost)
	port, _ := strconv.ParseUint(hexPort, 16, 16)
	for word := range slices.Chunk(raw, 4) {
		slices.Reverse(word)
	}
	host, _ := netip.AddrFromSlice(raw)
	if host.IsUnspecified() {
		return fmt.Sprint("*:", port)
	}
	return net.JoinHostPort(host.Unmap().String(), fmt.Sprint(port))
}

// portSite has the peers and files that make the commands open all their ports.
type portSite struct {
	dir   string
	words *strings.Replacer
}

func newPortSite(t *testing.T) *portSite {
	s := &portSite{dir: t.TempDir()}
	write := func(name, text string) string {
		path := filepath.Join(s.dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	// It is an engine that is still loading, and an API server that has no pods yet.
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/api/") || r.URL.Query().Has("watch") {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprint(w, `{"kind":"PodList","apiVersion":"v1"}`)
	}))
	t.Cleanup(peer.Close)
	key, index := write("key", strings.Repeat("ab", 32)), portsHost+":18090"
	s.words = strings.NewReplacer(
		"INDEX", "--server "+index+" --key-file "+key,
		"KEY", key,
		"ENGINE", peer.URL,
		"RECORDING", filepath.Join(s.dir, "recording"),
		"KUBECONFIG", write("kubeconfig", `{"current-context":"c","contexts":[{"name":"c","context":{"cluster":"c"}}],"clusters":[{"name":"c","cluster":{"server":"`+peer.URL+`"}}]}`),
	)
	node := s.start(t, fmt.Sprintf("serve --data DATA --key-file KEY --listen %s --gossip %[2]s:17946 --raft %[2]s:17947 --link %[2]s:17948", index, portsHost))
	publisher := s.start(t, "mock --workers 1 --base-port 15557 --repeat -1 --quiet")
	err := s.start(t, "replay RECORDING --record tcp://127.0.0.1:15557 --batches 1").Wait(time.Minute)
	publisher.Kill()
	if err != nil {
		t.Fatal(err)
	}
	if err := node.AwaitHTTP(t.Context(), "http://"+index+"/ready"); err != nil {
		t.Fatal(err)
	}
	if err := mockdynamo.Write(filepath.Join(s.dir, "discovery"), mockDynamo(t, portsHost)); err != nil {
		t.Fatal(err)
	}
	return s
}

// start runs a command until the test ends.
func (s *portSite) start(t *testing.T, line string) *rig.Process {
	dir := t.TempDir()
	cmd := exec.Command(*portsBinary, strings.Fields(s.words.Replace(strings.Replace(line, "DATA", dir+"/data", 1)))...)
	cmd.Dir = dir
	cmd.Env = []string{"HOME=" + dir, "TMPDIR=" + dir, "DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + filepath.Join(s.dir, "discovery")}
	p, err := rig.Start(cmd, filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Stop)
	return p
}
