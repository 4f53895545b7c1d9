package e2e

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// The previous release, 0.2, and the protocol that its clusters run.
const (
	previousCommit   = "fc2920c"
	previousProtocol = state.Protocol8
)

var oldBinary = flag.String("old-binary", "", "binary of the previous release; default: built from the Git history")

// previousRelease returns the binary of the previous release, or "" in a checkout that lacks its
// commit. The binary is built once and kept in bin.
func previousRelease(t *testing.T) string {
	if *oldBinary != "" {
		return *oldBinary
	}
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	bin := filepath.Join(root, "bin", ".releases", "kvcluster-"+previousCommit)
	if fileExists(bin) {
		return bin
	}
	if exec.Command("git", "-C", root, "cat-file", "-e", previousCommit+"^{commit}").Run() != nil {
		return ""
	}
	source, partial := t.TempDir(), bin+"."+filepath.Base(filepath.Dir(t.TempDir()))
	for _, args := range [][]string{
		{"git", "-C", root, "archive", "-o", source + "/source.tar", previousCommit},
		{"tar", "-C", source, "-xf", source + "/source.tar"},
		// With -trimpath, packages that have not changed since come from the build cache.
		{"go", "build", "-C", source, "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", partial, "./cmd/kvcluster"},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("build the previous release: %v: %v\n%s", args, err, out)
		}
	}
	if err := os.Rename(partial, bin); err != nil {
		t.Fatal(err)
	}
	return bin
}
