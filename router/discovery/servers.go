package discovery

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kvcluster/kvcluster/router/api"
)

// With this flag, vLLM runs one HTTP server per local rank, on consecutive ports. No server
// reports the others.
var (
	multiPortFlag = regexp.MustCompile(`\s(-dpm|--data[-_]parallel[-_]multi[-_]port[-_]external[-_]lb)\b`)
	localSizeFlag = regexp.MustCompile(`\s(?:-dpl|--data[-_]parallel[-_]size[-_]local)[=\s]+([0-9]+)\s`)
)

// withServers takes the servers setting from the pod's command line, unless it is set.
func (s settings) withServers(u *unstructured.Unstructured) (settings, error) {
	if s.servers != 0 || s.complete() {
		return s, nil
	}
	var words []string
	containers, _, _ := unstructured.NestedSlice(u.Object, "spec", "containers")
	for _, c := range containers {
		container, _ := c.(map[string]any)
		for _, field := range []string{"command", "args"} {
			list, _, _ := unstructured.NestedStringSlice(container, field)
			words = append(words, list...)
		}
	}
	line := " " + strings.Join(words, " ") + " "
	if !multiPortFlag.MatchString(line) {
		return s, nil
	}
	size := localSizeFlag.FindStringSubmatch(line)
	if size == nil {
		return s, errors.New("--data-parallel-multi-port-external-lb runs several servers: set servers to the value of --data-parallel-size-local")
	}
	return s.with(map[string]string{"servers": size[1]})
}

// workerID names one HTTP server of a pod. The first has the pod's ID.
func (p target) workerID(port uint32) api.ID {
	if port == p.settings.httpPort {
		return p.id
	}
	return api.ID(fmt.Sprint(p.id, ":", port))
}

// podOf is the inverse of workerID.
func podOf(worker api.ID) api.ID {
	prefix, uid := path.Split(string(worker))
	uid, _, _ = strings.Cut(uid, ":")
	return api.ID(prefix + uid)
}
