package main

import (
	"encoding/json"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// version names the release without a Git tag. The Makefile reads it here, and a test compares
// it with the chart's. -X main.version overrides it.
var version = "1.3.0"

type versionCmd struct {
	JSON bool `help:"Print JSON." name:"json"`
}

// Help shows both forms.
func (versionCmd) Help() string {
	return `Examples:
  kvcluster version
  kvcluster version --json | jq -r .version`
}

// Run prints the version, the commit if the build knows it, and the toolchain.
func (c *versionCmd) Run(a *app) error {
	v := struct {
		Version string `json:"version"`
		Commit  string `json:"commit,omitempty"`
		Module  string `json:"module,omitempty"`
		Go      string `json:"go"`
		Target  string `json:"target"`
	}{Version: version, Go: runtime.Version(), Target: runtime.GOOS + "/" + runtime.GOARCH}
	if info, ok := debug.ReadBuildInfo(); ok {
		if info.Main.Sum != "" { // go install knows the downloaded module instead of a commit
			v.Module = info.Main.Version
		}
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				v.Commit = s.Value
			}
		}
	}
	if c.JSON {
		return json.NewEncoder(a.stdout).Encode(v)
	}
	_, err := fmt.Fprintln(a.stdout, strings.Join(strings.Fields(fmt.Sprint("kvcluster ", v.Version, " ", v.Module, " ", v.Commit, " ", v.Go, " ", v.Target)), " "))
	return err
}
