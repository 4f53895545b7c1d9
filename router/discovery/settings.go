package discovery

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kvcluster/kvcluster/router/api"
)

const (
	maxRanks      = 1024
	noFullReports = "no-full-reports"
)

// settings say how to register one pod. A zero port means that the pod has none.
type settings struct {
	model, group, topic, pool        string
	pullAddress                      string
	blockSize, ranks                 uint32
	servers                          uint32 // on consecutive ports from httpPort; 0 = as the command line says, or one
	httpPort, eventsPort, replayPort uint32
	noFullReports                    bool
}

var builtinSettings = settings{group: "default", ranks: 1, httpPort: 8000}

// with returns s with the given values, by setting name.
func (s settings) with(values map[string]string) (settings, error) {
	texts := map[string]*string{"model": &s.model, "group": &s.group, "topic": &s.topic, "pool": &s.pool, "pull-address": &s.pullAddress}
	numbers := map[string]struct {
		to        *uint32
		low, high uint64
	}{
		"block-size": {&s.blockSize, 1, math.MaxInt32}, "ranks": {&s.ranks, 1, maxRanks}, "servers": {&s.servers, 1, maxRanks},
		"http-port": {&s.httpPort, 0, math.MaxUint16}, "events-port": {&s.eventsPort, 0, math.MaxUint16}, "replay-port": {&s.replayPort, 0, math.MaxUint16},
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if to, ok := texts[name]; ok {
			*to = values[name]
			continue
		}
		if name == noFullReports {
			on, err := strconv.ParseBool(values[name])
			if err != nil {
				return s, fmt.Errorf("invalid %s %.80q: expected true or false", name, values[name])
			}
			s.noFullReports = on
			continue
		}
		field, ok := numbers[name]
		if !ok {
			known := slices.AppendSeq(slices.AppendSeq([]string{noFullReports}, maps.Keys(texts)), maps.Keys(numbers))
			slices.Sort(known)
			return s, fmt.Errorf("unknown setting %.80q: expected one of %v", name, known)
		}
		n, err := strconv.ParseUint(values[name], 10, 32)
		if err != nil || n < field.low || n > field.high {
			return s, fmt.Errorf("invalid %s %.80q: expected %d to %d", name, values[name], field.low, field.high)
		}
		*field.to = uint32(n)
	}
	_, _, err := api.ParsePullAddress(s.pullAddress)
	return s, err
}

// complete reports whether the engine need not be asked.
func (s settings) complete() bool { return s.eventsPort != 0 && s.model != "" && s.blockSize != 0 }

// validate checks the combination, once a pod's annotations are applied.
func (s settings) validate() error {
	last := s.ranks - 1
	switch {
	case s.group == "":
		return fmt.Errorf("invalid group %q: expected a name, such as default", s.group)
	case s.eventsPort == 0 && s.httpPort == 0:
		return errors.New("events-port and http-port are both 0: set one of them")
	case s.eventsPort == 0 && (s.replayPort != 0 || s.ranks > 1 || s.topic != ""):
		return errors.New("replay-port, ranks and topic need events-port; without it, the engine reports them")
	case s.servers > 1 && s.complete():
		return fmt.Errorf("servers is %d, so each server must report its own ranks: remove model or block-size", s.servers)
	case s.httpPort+s.servers > math.MaxUint16+1:
		return fmt.Errorf("the ports of %d servers exceed 65535: lower http-port", s.servers)
	case s.eventsPort == 0:
		return nil
	case !s.complete() && (s.httpPort == 0 || s.ranks > 1 || s.topic != ""):
		return fmt.Errorf("events-port %d needs model and block-size together with ranks, topic or http-port=0", s.eventsPort)
	case max(s.eventsPort, s.replayPort)+last > math.MaxUint16:
		return fmt.Errorf("the ports of %d ranks exceed 65535: lower events-port and replay-port", s.ranks)
	case s.replayPort != 0 && s.replayPort <= s.eventsPort+last && s.eventsPort <= s.replayPort+last:
		return fmt.Errorf("events-port %d and replay-port %d overlap: keep them at least %d apart", s.eventsPort, s.replayPort, s.ranks)
	}
	return nil
}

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
