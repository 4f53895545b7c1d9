package request

import "strings"

// WithoutPriority returns a copy of a JSON object without the engines' field "priority". All other members keep their
// text.
func WithoutPriority(body []byte) ([]byte, error) {
	f, err := Parse(body)
	if err != nil || len(f) == 0 {
		return body, err
	}
	changed := map[string]string{"priority": removed}
	if parameters := f["parameters"]; parameters.IsObject() { // SGLang's /vertex_generate
		inner := withMembers(parameters.Raw, changed)
		changed["parameters"] = string(inner)
	}
	return withMembers(strings.TrimSpace(stringOf(body)), changed), nil
}
