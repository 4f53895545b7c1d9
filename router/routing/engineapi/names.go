package engineapi

import (
	"context"
	"encoding/json"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// BaseModel returns the name of the first model that is not an adapter, or "".
func BaseModel(models []Model) string {
	if i := slices.IndexFunc(models, func(m Model) bool { return m.Parent == "" }); i >= 0 {
		return models[i].ID
	}
	return ""
}

// BaseNames returns the names of the models that are not adapters.
func BaseNames(models []Model) (names []string) {
	for _, m := range models {
		if m.Parent == "" {
			names = append(names, m.ID)
		}
	}
	return names
}

// OwnName returns the name of the base model in an engine's model list. After an update of its weights, SGLang
// lists the weights' path instead, although it still serves the name with which it was started. OwnName then takes
// that name from /server_info.
func (e Engine) OwnName(ctx context.Context, models []Model) (string, error) {
	if !slices.ContainsFunc(models, func(m Model) bool { return request.DialectOf(m.Owner) == request.SGLang }) {
		return BaseModel(models), nil
	}
	var info struct {
		Name string `json:"served_model_name"`
	}
	if err := e.call(ctx, "/server_info", nil, &info); passing(err) {
		return "", err
	}
	if info.Name == "" { // a gateway may hide the route
		return BaseModel(models), nil
	}
	return info.Name, nil
}

// Renamed returns a model list with another name for its base model.
func Renamed(models []Model, name string) []Model {
	listed := BaseModel(models)
	if listed == name {
		return models
	}
	models = slices.Clone(models)
	for i := range models {
		switch m := &models[i]; listed {
		case m.ID:
			m.ID = name
			m.JSON = withMember(m.JSON, "id", name)
		case m.Parent:
			m.Parent = name
			m.JSON = withMember(m.JSON, "parent", name)
		}
	}
	return models
}

func withMember(object json.RawMessage, name, value string) json.RawMessage {
	var members map[string]any
	if json.Unmarshal(object, &members) != nil || members == nil {
		return object
	}
	members[name] = value
	changed, _ := json.Marshal(members) // decoded JSON always encodes
	return changed
}

// NameInMetrics returns the name of a vLLM's model, or "". Unlike its model list, its metrics need no API key.
func (e Engine) NameInMetrics(ctx context.Context) (name string, err error) {
	err = e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		return scanMetric(response, "vllm:num_requests_running", func(labels map[string]string, _ float64) { name = labels["model_name"] })
	})
	if passing(err) {
		return "", err
	}
	return name, nil
}

var hubSnapshot = regexp.MustCompile(`/models--([^/]+)/snapshots/[^/]+/?$`)

// hubName returns the Hugging Face ID for a path in that library's cache, and any other name unchanged. Under
// HF_HUB_OFFLINE, vLLM's metrics have that path, while its model list has the ID.
func hubName(name string) string {
	if match := hubSnapshot.FindStringSubmatch(name); match != nil {
		return strings.ReplaceAll(match[1], "--", "/")
	}
	return name
}
