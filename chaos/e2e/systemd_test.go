//go:build ondemand

package e2e

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

var systemdPostinst = flag.String("systemd.postinst", "", "the package's postinst, for TestUnitRestartsFailNoRequest")

// TestUnitRestartsFailNoRequest changes the settings of the installed kvcluster.service. deploy/machine/unit.sh runs it.
func TestUnitRestartsFailNoRequest(t *testing.T) {
	if *systemdPostinst == "" {
		t.Fatal("-systemd.postinst is not set; run make test-machine")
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
			before := property("InvocationID")
			run("sh", *systemdPostinst, "configure", "1.3.0")
			if restarted := property("InvocationID") != before; restarted == (setUp == "member") {
				t.Errorf("restarted by an upgrade: %v", restarted)
			}
			awaitProcess()

			r.restartTenTimes(func() {
				run("systemctl", "restart", "kvcluster")
				awaitProcess()
			})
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
