package e2e

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// release is a released commit, and the protocol that its clusters run.
type release struct {
	commit   string
	protocol int
}

var (
	previousRelease = release{"fdf198ef", state.Protocol15}

	oldBinary = flag.String("old-binary", "", "binary of the previous release; default: built from the Git history")
	// building keeps parallel tests from building one release twice.
	building sync.Mutex
)

// binary returns the release's binary, or "" in a checkout that lacks its commit, which fails CI. The binary is
// built once and kept in bin.
func (r release) binary(t *testing.T) string {
	if r == previousRelease && *oldBinary != "" {
		return *oldBinary
	}
	building.Lock()
	defer building.Unlock()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	bin := filepath.Join(root, "bin", ".releases", "kvcluster-"+r.commit)
	if fileExists(bin) {
		return bin
	}
	if exec.Command("git", "-C", root, "cat-file", "-e", r.commit+"^{commit}").Run() != nil {
		if os.Getenv("KVCLUSTER_CI") != "" {
			t.Fatalf("this checkout lacks release %s, so no upgrade can be tested; run git fetch --unshallow", r.commit)
		}
		return ""
	}
	source, partial := t.TempDir(), bin+"."+filepath.Base(filepath.Dir(t.TempDir()))
	for _, args := range [][]string{
		{"git", "-C", root, "archive", "-o", source + "/source.tar", r.commit},
		{"tar", "-C", source, "-xf", source + "/source.tar"},
		// With -trimpath, packages that have not changed since come from the build cache.
		{"go", "build", "-C", source, "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", partial, "./cmd/kvcluster"},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("build %s: %v: %v\n%s", r.commit, args, err, out)
		}
	}
	if err := os.Rename(partial, bin); err != nil {
		t.Fatal(err)
	}
	return bin
}
