//go:build ondemand

package envoy

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

var aigwBinary = flag.String("aigw", "", "Envoy AI Gateway's executable")

// startAIGateway returns a gateway for each kind of route. It needs the namespace and the
// environment of deploy/aigateway.sh.
func (s *site) startAIGateway(t *testing.T) map[string]*Envoy {
	at, err := rig.FreeAddresses(2)
	must(t, err)
	template, err := os.ReadFile("testdata/aigateway.yaml")
	must(t, err)
	dir := t.TempDir()
	config := filepath.Join(dir, "aigateway.yaml")
	must(t, os.WriteFile(config, []byte(strings.NewReplacer(
		"$BY_MODEL_PORT", fmt.Sprint(port(at[0])), "$BY_PATH_PORT", fmt.Sprint(port(at[1])),
		"$PICKER_PORT", fmt.Sprint(port(s.pickers[0].address)), "$ENVOY_VERSION", os.Getenv("ENVOY_VERSION"),
	).Replace(string(template))), 0o600))
	launcher := rig.Launcher{Command: []string{*aigwBinary}, Dir: dir}
	p, err := launcher.Run("aigw", "run", config, "--config-home", dir, "--state-home", dir, "--runtime-dir", dir, "--run-id", "0")
	must(t, err)
	t.Cleanup(func() {
		if p.Stop(); t.Failed() {
			t.Logf("aigw:\n%s", rig.LastLines(p.Log, 30))
		}
	})
	return map[string]*Envoy{"AIGatewayRoute": {Process: p, URL: "http://" + at[0]}, "HTTPRoute": {Process: p, URL: "http://" + at[1]}}
}

func TestAIGateway(t *testing.T) {
	if *aigwBinary == "" {
		t.Fatal("-aigw is not set: run make test-ai-gateway")
	}
	s := startSite(t, 1, 1, nil, nil)
	s.Envoy.Stop()
	for route, gateway := range s.startAIGateway(t) {
		t.Run(route, func(t *testing.T) {
			s.Envoy = gateway
			eventually(t, "the route", func() bool {
				r, err := begin(t.Context(), s.URL, words(10, 4), 2)
				return err == nil && r.finish() == nil
			})
			s.checkAffinity(t)
			s.checkLargeBody(t)
			// Outside Kubernetes the gateway adds its filter to an HTTPRoute too, where it buffers responses.
			if route == "AIGatewayRoute" {
				s.checkStreams(t)
			}
			// The gateway answers this itself. With an HTTPRoute, the picker then sees only the response.
			if status, body := get(t, s.URL+"/v1/models"); status != http.StatusOK || !strings.Contains(body, `"chat"`) {
				t.Errorf("the gateway's model list: %d %s", status, body)
			}
		})
	}
}
