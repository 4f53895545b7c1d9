package deploy

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// privateApt is a directory in which the real apt-get has its own settings, state, locks and repository.
// Its dpkg only records its arguments, and its PATH lacks curl.
type privateApt string

func writeFiles(t *testing.T, dir string, contents map[string]string) {
	t.Helper()
	for name, content := range contents {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o755); err != nil {
			t.Fatal(err)
		}
	}
}

const emptyScript = "#!/bin/sh\n"

func newPrivateApt(t *testing.T) privateApt {
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{
		"apt.conf": fmt.Sprintf(`Dir "%[1]s/"; Dir::State::status "%[1]s/var/lib/dpkg/status"; Dir::Bin::dpkg "%[1]s/bin/dpkg"; APT::Sandbox::User "root";`, dir) + "\n",

		"etc/apt/sources.list":                 "deb [trusted=yes] file:" + dir + "/repo ./\n",
		"etc/apt/apt.conf.d/empty":             "",
		"etc/apt/preferences.d/empty":          "",
		"var/lib/dpkg/status":                  "",
		"var/lib/apt/lists/partial/empty":      "",
		"var/cache/apt/archives/partial/empty": "",
		"var/log/apt/empty":                    "",

		"repo/curl.deb": "x",
		"repo/Packages": fmt.Sprintf("Package: curl\nVersion: 1\nArchitecture: all\nFilename: ./curl.deb\nSize: 1\nSHA256: %x\n", sha256.Sum256([]byte("x"))),

		"bin/dpkg": emptyScript + `echo "$@" >>` + dir + "/dpkg.log\n",
		"bin/sudo": emptyScript + `exec "$@"` + "\n", // the real one would drop APT_CONFIG
		"bin/go":   emptyScript, "bin/cc": emptyScript, "bin/pkg-config": emptyScript, "bin/ip": emptyScript,
	})
	for _, name := range []string{"apt-get", "bash", "dirname", "env", "grep", "id", "mktemp", "rm", "sleep", "tail"} {
		path, err := exec.LookPath(name)
		if err != nil {
			t.Skipf("this is no Debian system: %v", err)
		}
		if err := os.Symlink(path, filepath.Join(dir, "bin", name)); err != nil {
			t.Fatal(err)
		}
	}
	return privateApt(dir)
}

func (a privateApt) command(t *testing.T, wait string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Env = []string{"PATH=" + string(a) + "/bin", "APT_CONFIG=" + string(a) + "/apt.conf", "APT_WAIT=" + wait}
	return cmd
}

// hold takes a lock as apt does. Closing the file releases it.
func (a privateApt) hold(t *testing.T, lock string) *os.File {
	f, err := os.Create(filepath.Join(string(a), lock))
	if err == nil {
		err = syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK})
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func (a privateApt) installed() bool {
	log, _ := os.ReadFile(filepath.Join(string(a), "dpkg.log")) // absent if dpkg never ran
	return strings.Contains(string(log), "curl.deb")
}

func TestSetupWaitsForApt(t *testing.T) {
	testtier.System.Require(t)
	for _, lock := range []string{"var/lib/apt/lists/lock", "var/cache/apt/archives/lock", "var/lib/dpkg/lock-frontend", "var/lib/dpkg/lock"} {
		t.Run(lock, func(t *testing.T) {
			apt := newPrivateApt(t)
			held := apt.hold(t, lock)
			output, err := apt.command(t, "1", "./setup.sh", "readme").CombinedOutput()
			if err == nil || !regexp.MustCompile(`still busy after 1 s: .*`+lock).Match(output) || apt.installed() {
				t.Errorf("with a lock that stays: %v\n%s", err, output)
			}

			cmd := apt.command(t, "60", "./setup.sh", "readme")
			stderr, err := cmd.StderrPipe()
			if err == nil {
				err = cmd.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			var messages string
			for lines := bufio.NewScanner(stderr); lines.Scan(); {
				messages += lines.Text() + "\n"
				held.Close()
			}
			if err := cmd.Wait(); err != nil || !strings.HasPrefix(messages, "waiting up to 60 s") || !apt.installed() {
				t.Errorf("with a lock that ends: %v\n%s", err, messages)
			}
		})
	}
	t.Run("other errors end at once", func(t *testing.T) {
		output, err := newPrivateApt(t).command(t, "60", "./apt.sh", "absent").CombinedOutput()
		if err == nil || !strings.Contains(string(output), "Unable to locate package absent") || strings.Contains(string(output), "waiting") {
			t.Errorf("%v\n%s", err, output)
		}
	})
}

// A download takes no lock, and a chroot or a private state directory has its own.
func TestScriptsChangePackagesOnlyThroughTheWaitingScript(t *testing.T) {
	call := regexp.MustCompile(`\bapt(-get)? [-a-z"$]`)
	harmless := regexp.MustCompile(`^\s*(#|(\{ )?echo )|command -v apt-get|apt-get download|chroot |Dir::State::Lists=`)
	scripts := 0
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if path == "../bin" || path == "../.git" && d.IsDir() {
			return filepath.SkipDir
		}
		if err != nil || path == "../deploy/apt.sh" || !regexp.MustCompile(`(\.sh|\.mk|/Makefile|/\.ci/run)$`).MatchString(path) {
			return err
		}
		scripts++
		text, err := os.ReadFile(path)
		for line := range strings.Lines(string(text)) {
			if call.MatchString(line) && !harmless.MatchString(line) {
				t.Errorf("%s must call deploy/apt.sh: %s", path, line)
			}
		}
		return err
	})
	if err != nil || scripts < 20 {
		t.Errorf("%d scripts: %v", scripts, err)
	}
}
