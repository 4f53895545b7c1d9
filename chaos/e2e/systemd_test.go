//go:build ondemand

package e2e

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

var underSystemd = flag.Bool("systemd", false, "this machine is a test's own, and has the package's units")

// TestUnitRestartsFailNoRequest changes the settings of the installed kvcluster.service. deploy/machine/unit.sh runs it.
func TestUnitRestartsFailNoRequest(t *testing.T) {
	if !*underSystemd {
		t.Fatal("-systemd is not set; run make test-machine")
	}
	for _, setUp := range []string{"default", "socket", "member"} {
		t.Run(setUp, func(t *testing.T) {
			run := func(args ...string) string {
				t.Helper()
				out, err := exec.Command("timeout", append([]string{"60"}, args...)...).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v\n%s", args, err, out)
				}
				return strings.TrimSpace(string(out))
			}
			property := func(name string) string { return run("systemctl", "show", "--value", "--property", name, "kvcluster") }
			journal := func() string {
				return run("journalctl", "--no-pager", "_SYSTEMD_INVOCATION_ID="+property("InvocationID"))
			}
			r := newRestartRig(t, "127.0.0.1:8080")
			settings := "COMMAND=proxy " + r.engine.URL
			if setUp == "member" {
				settings += " --data /var/lib/kvcluster/proxy"
			}
			if err := os.WriteFile("/etc/kvcluster/node.env", []byte(settings+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
			_ = exec.Command("systemctl", "reset-failed", "kvcluster").Run() // the count of starts; fails if there is none
			if setUp == "socket" {
				run("systemctl", "start", "kvcluster.socket")
			}
			run("systemctl", "start", "kvcluster")
			awaitProcess := func() {
				await(t, 30*time.Second, func() string {
					if log := journal(); !strings.Contains(log, "proxy serving") {
						return "the proxy does not serve:\n" + log
					}
					return ""
				})
			}

			awaitProcess()
			r.beginStream()
			r.restartTenTimes(func() {
				run("systemctl", "restart", "kvcluster")
				awaitProcess()
			})
			if setUp == "member" {
				// An operator goes on to the next member once /ready succeeds, so that must not be the old node's.
				awaitOK(t, "http://127.0.0.1:8090/ready")
				old := readyBoot()
				run("systemctl", "restart", "kvcluster")
				if now := readyBoot(); old == "" || now == old {
					t.Errorf("the ready node's boot is %q before the restart, and %q after it", old, now)
				}
			}
			awaitOK(t, "http://127.0.0.1:8090/ready")

			// The old process must end without any further client.
			run("systemctl", "restart", "kvcluster")
			r.awaitServing()
			awaitProcess()
			await(t, 30*time.Second, func() string {
				if processes := run("pgrep", "-a", "-u", "kvcluster"); strings.Count(processes, "\n") > 1 {
					return "more than a launcher and its router:\n" + processes
				}
				return ""
			})

			run("systemctl", "stop", "kvcluster.socket", "kvcluster")
			if got := fmt.Sprint(property("Result"), " ", property("NRestarts")); got != "success 0" {
				t.Errorf("the unit's result and automatic restarts: %s", got)
			}
			await(t, 30*time.Second, func() string {
				left, _ := exec.Command("pgrep", "-a", "-u", "kvcluster").Output() // fails if there is none
				return string(left)
			})
		})
	}
}

// readyBoot identifies the process of the cluster's only member. It returns "" unless that is ready.
func readyBoot() string {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	var members []api.Member
	for _, path := range []string{"/ready", "/members"} {
		response, err := client.Get("http://127.0.0.1:8090" + path)
		if err != nil {
			return ""
		}
		_ = json.NewDecoder(response.Body).Decode(&members) // only /members has any
		response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return ""
		}
	}
	return members[0].Boot
}
