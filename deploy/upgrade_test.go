//go:build ondemand

package deploy

import (
	"bytes"
	"errors"
	"flag"
	"maps"
	"net/http"
	"os/exec"
	"strings"
)

var previousRelease = flag.String("kubernetes.previous", "", "the source of release 1.2, with its binary kvcluster")

const previousTag = "previous"

// testUpgrade installs release 1.2 with the default access, and upgrades it as docs/kubernetes.md says.
func (k *fakeKubelet) testUpgrade() {
	const first, enginePods = "u-kvcluster-0", "/api/v1/namespaces/plain/pods/"
	labels := map[string]string{"app": "upgraded"}
	_, err := k.helm("install", "u", *previousRelease+"/deploy/helm", "-n", "plain", "--set",
		"image.repository=kvcluster,image.tag="+previousTag+",minReadySeconds=1,proxy.enabled=true,proxy.replicas=1,discovery.selector=app=upgraded")
	k.check(err)
	k.awaitMembers("u-kvcluster", 3)
	awaitWorkers := func(what string, n int) {
		k.await(what, func() error {
			var workers []any
			err := k.exec(first, &workers, "workers")
			return errors.Join(err, expect(len(workers) == n, "%d workers", len(workers)))
		})
	}
	status := func(path, token string) int {
		status, _ := k.send("GET", "http://"+k.running[first].ip+":8090"+path, token, nil, nil)
		return status
	}
	k.runPoolPod("before", "127.0.2.21", 8000, labels)
	awaitWorkers("release 1.2 registers a pod", 1)
	k.check(expect(status("/workers", "") == http.StatusUnauthorized, "release 1.2 is open"))

	old, key := maps.Clone(k.running), k.secret("plain", "u-kvcluster")["key"]
	k.held = map[string]bool{"u-kvcluster-1": true} // stops the rollout after one node
	notes, err := k.helm("upgrade", "u", "helm", "-n", "plain", "--reset-then-reuse-values", "--set", "image.tag=test")
	k.check(errors.Join(err, expect(strings.Contains(notes, "NOTES:\nGive each"), "the notes are %s", notes)))
	k.check(expect(bytes.Equal(key, k.secret("plain", "u-kvcluster")["key"]), "the upgrade changed the key"))
	k.awaitRollout(map[string]*runningPod{"u-kvcluster-1": old["u-kvcluster-1"]}, "u-kvcluster")
	k.runPoolPod("during", "127.0.2.22", 8000, labels)
	awaitWorkers("discovery registers a pod while the nodes have both releases", 2)
	k.held = nil
	k.awaitRollout(old, "u-kvcluster")
	k.awaitMembers("u-kvcluster", 3)

	k.check(expect(status("/workers", "") == http.StatusUnauthorized, "the upgraded cluster is open"))
	command := exec.Command(k.binary, "token", "query")
	command.Env = k.running[first].Env
	token, err := command.Output()
	k.check(errors.Join(err, expect(status("/workers", strings.TrimSpace(string(token))) == http.StatusOK, "the token of the notes is refused")))
	k.check(expect(status("/metrics", "") == http.StatusOK, "Prometheus is refused"))
	k.runPoolPod("after", "127.0.2.23", 8000, labels)
	awaitWorkers("discovery registers a pod in the upgraded cluster", 3)
	k.api("DELETE", enginePods+"before?gracePeriodSeconds=0", nil, nil)
	awaitWorkers("it unregisters a pod of release 1.2", 2)
	k.await("the new proxy has workers, and no metrics on its clients' port", func() error {
		for name, p := range k.running {
			if old[name] == nil && p.Metadata.Labels["app.kubernetes.io/component"] == "proxy" {
				_, err := k.send("GET", "http://"+p.ip+":8080/ready", "", nil, nil)
				_, refused := k.send("GET", "http://"+p.ip+":8080/metrics", "", nil, nil)
				return errors.Join(err, expect(refused != nil, "it serves them"))
			}
		}
		return errors.New("none runs")
	})
	k.uninstall("u")
}
