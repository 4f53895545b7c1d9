package kvcluster_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// All components of a node share one table of RPC handlers, in which a later handler replaces an earlier one.
func TestRPCMethodsAreDistinct(t *testing.T) {
	declaration := regexp.MustCompile(`\b([mM]ethod[A-Z]\w*) += "(\w+\.[\w.-]+)"`)
	declaredIn := map[string]string{}
	check := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, match := range declaration.FindAllStringSubmatch(string(source), -1) {
			method := match[2]
			if other, taken := declaredIn[method]; taken {
				t.Errorf("%s in %s is %q, which %s already declares", match[1], path, method, other)
			}
			declaredIn[method] = path
		}
		return err
	}
	for _, root := range []string{"cluster", "transport/link"} {
		if err := filepath.WalkDir(root, check); err != nil {
			t.Fatal(err)
		}
	}
	if len(declaredIn) == 0 {
		t.Error("the pattern matches no declaration")
	}
}
