package deploy

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// sharedDirectory has the directory deploy in the Debian package and the image.
const sharedDirectory = "/usr/share/kvcluster"

// filesOfTheManual returns the files below deploy that the users' pages name or link, as paths from the checkout's root.
// It skips what only a build of an image needs, because that takes the source.
func filesOfTheManual(t *testing.T) (paths []string) {
	pages, _ := filepath.Glob("../docs/*.md") // the pattern is valid
	mention := regexp.MustCompile(`\bdeploy/[\w@*./-]*\w`)
	needsNoPackage := regexp.MustCompile(`\.md$|Dockerfile$|^deploy/(compose\.yaml|secrets)`)
	for _, page := range append(pages, "../README.md", "README.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, pattern := range slices.DeleteFunc(mention.FindAllString(string(text), -1), needsNoPackage.MatchString) {
			matches, _ := fs.Glob(os.DirFS(".."), pattern) // a bad pattern has none
			if len(matches) == 0 {
				t.Errorf("%s names %s, which does not exist", page, pattern)
			}
			for _, match := range matches {
				paths = append(paths, filesBelow(t, match)...)
			}
		}
	}
	for _, want := range []string{"deploy/engines/vllm.json", "deploy/alerts.yml", "deploy/grafana.json"} {
		if !slices.Contains(paths, want) {
			t.Fatalf("%s is not among %v", want, paths)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

func filesBelow(t *testing.T, root string) (paths []string) {
	err := fs.WalkDir(os.DirFS(".."), root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// expectFilesOfTheManual fails unless the manual's commands find their files in a directory, for any user.
func expectFilesOfTheManual(t *testing.T, dir string) {
	t.Helper()
	for _, path := range filesOfTheManual(t) {
		want, _ := os.ReadFile(filepath.Join("..", path)) // it was just listed
		got, err := os.ReadFile(filepath.Join(dir, path))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is missing or differs; add it to deploy/dist/files.sh: %v", path, err)
		} else if info, err := os.Stat(filepath.Join(dir, path)); err != nil || info.Mode()&0o004 == 0 {
			t.Errorf("not every user can read %s: %v", path, err)
		}
	}
}

func runScript(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-euc", script)
	cmd.Dir = dir
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, output)
	}
}

// It follows the Dockerfile's steps for these files, without building the image.
func TestImageHasTheFilesOfTheManual(t *testing.T) {
	dockerfile, err := os.ReadFile("Dockerfile")
	if err != nil {
		t.Fatal(err)
	}
	step := regexp.MustCompile(`(?m)^RUN (\S+) (\S+)$`).FindStringSubmatch(string(dockerfile))
	if step == nil || !strings.Contains(string(dockerfile), "\nCOPY --from=build "+step[2]+" "+sharedDirectory+"\n") {
		t.Fatalf("the image gets no %s", sharedDirectory)
	}
	dir := t.TempDir()
	runScript(t, "..", step[1]+" "+dir)
	expectFilesOfTheManual(t, dir)
}

// It runs the real packaging around a stand-in for the binary.
func TestPackagesHaveTheFilesOfTheManual(t *testing.T) {
	testtier.System.Require(t)
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skipf("this is no Debian system: %v", err)
	}
	dir := t.TempDir()
	runScript(t, "..", "cp -R deploy LICENSE go.mod "+dir)
	writeFiles(t, dir, map[string]string{
		"deploy/setup.sh":         emptyScript,
		"deploy/dist/libzmq.sh":   emptyScript,
		"deploy/dist/licenses.sh": emptyScript + `mkdir -p "$2"`,
		"tools/go":                emptyScript + `while [ "$1" != -o ]; do shift; done; install -D /bin/true "$2"`,
	})
	runScript(t, dir, "PATH=$PWD/tools:$PATH deploy/dist/build.sh v1.0.0 "+runtime.GOARCH+`
		mkdir archive && tar -xzf bin/dist/*.tar.gz --strip-components 1 -C archive
		dpkg-deb -x bin/dist/*.deb root`)
	t.Run("archive", func(t *testing.T) { expectFilesOfTheManual(t, filepath.Join(dir, "archive")) })
	t.Run("Debian package", func(t *testing.T) { expectFilesOfTheManual(t, filepath.Join(dir, "root", sharedDirectory)) })
}

// Every node edits node.env. If a package has another one than its predecessor, dpkg asks which to keep, and fails without a terminal.
func TestPackagedSettingsStayAsReleased(t *testing.T) {
	const released = "066d3f1d5b07fcc2411283d3fda9ea7c29306aca9aa525dd6b48dc23c143b445"
	text, err := os.ReadFile("node.env")
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprintf("%x", sha256.Sum256(text)); got != released {
		t.Errorf("node.env has the SHA-256 %s; describe new settings in the manual instead", got)
	}
}
