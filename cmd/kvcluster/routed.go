package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
)

// routedWorkers holds the routers' view of each worker, by rank.
type routedWorkers map[routedKey]map[string]api.RoutedEngine

type routedKey struct{ group, instance string }

// routersDoubts has the remark for each value of api.RoutedEngine.Doubt that is not among the rank's own doubts.
var routersDoubts = map[string]string{
	api.DoubtPoolUnused: "no credit for its pool: it misses what the pool holds; check its --pool and its connector",
}

func keyOf(w *api.Worker) routedKey { return routedKey{w.Group, string(w.Instance)} }

func byWorker(routing *api.Routing) routedWorkers {
	out := routedWorkers{}
	if routing == nil {
		return out
	}
	for _, e := range routing.Engines {
		key := routedKey{e.Group, e.Instance}
		if out[key] == nil {
			out[key] = map[string]api.RoutedEngine{}
		}
		out[key][strconv.FormatUint(uint64(e.Rank), 10)] = e
	}
	return out
}

// filterRouting applies --group and --model, which selected the workers ws. The model of an
// unregistered engine is not known.
func (c *workersCmd) filterRouting(routing *api.Routing, ws []api.Worker) {
	listed := map[routedKey]bool{}
	for i := range ws {
		listed[keyOf(&ws[i])] = true
	}
	routing.Routers = slices.DeleteFunc(routing.Routers, func(r api.Router) bool { return c.Group != "" && r.Group != c.Group })
	routing.Engines = slices.DeleteFunc(routing.Engines, func(e api.RoutedEngine) bool {
		return c.Group != "" && e.Group != c.Group || c.Model != "" && !listed[routedKey{e.Group, e.Instance}]
	})
}

// printWorkersWithRouting adds the field routing to the response of GET /workers, which ws was decoded from.
// An engine without KV events becomes a worker without listeners. One that was unregistered stays absent.
func printWorkersWithRouting(w io.Writer, raw []byte, ws []api.Worker, routing *api.Routing) error {
	var objects []json.RawMessage
	if err := json.Unmarshal(raw, &objects); err != nil {
		return fmt.Errorf("unexpected response from /workers: %w", err)
	}
	routed, out := byWorker(routing), []any{}
	for i, object := range objects {
		if key := keyOf(&ws[i]); routed[key] != nil {
			var err error
			if object, err = withField(object, "routing", routed[key]); err != nil {
				return err
			}
			delete(routed, key)
		}
		out = append(out, object)
	}
	for _, e := range routing.Engines {
		if key := (routedKey{e.Group, e.Instance}); e.Unindexed && routed[key] != nil {
			out = append(out, map[string]any{"instance_id": e.Instance, "routing_group": e.Group, "listeners": struct{}{}, "routing": routed[key]})
			delete(routed, key)
		}
	}
	return json.NewEncoder(w).Encode(out)
}

// withField sets a field of a JSON object, and keeps the fields that this version does not know.
func withField(object []byte, name string, value any) ([]byte, error) {
	fields := map[string]json.RawMessage{}
	err := json.Unmarshal(object, &fields)
	if err != nil || fields == nil {
		return nil, fmt.Errorf("unexpected response %.80q: expected a JSON object", object)
	}
	if fields[name], err = json.Marshal(value); err != nil {
		return nil, err
	}
	return json.Marshal(fields)
}
