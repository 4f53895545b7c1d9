package goodput

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

const maxEngines = 2000

// ParseFleet parses groups of engines, each as COUNT:KIND[,SETTING=VALUE...].
func ParseFleet(groups []string) (fleet []enginemodel.Hardware, err error) {
	for _, group := range groups {
		settings := strings.Split(group, ",")
		count, kind, _ := strings.Cut(settings[0], ":")
		n, err := strconv.Atoi(count)
		h, known := map[string]enginemodel.Hardware{"dense": enginemodel.Dense(), "sparse": enginemodel.Sparse()}[kind]
		if err != nil || !known || n < 1 || n > maxEngines-len(fleet) {
			return nil, fmt.Errorf("invalid engines %q: expected COUNT:dense or COUNT:sparse, and 1 to %d engines in all", group, maxEngines)
		}
		for _, setting := range settings[1:] {
			if h, err = withSetting(h, setting); err != nil {
				return nil, fmt.Errorf("invalid engines %q: %w", group, err)
			}
		}
		fleet = append(fleet, slices.Repeat([]enginemodel.Hardware{h}, n)...)
	}
	return fleet, nil
}

func withSetting(h enginemodel.Hardware, setting string) (enginemodel.Hardware, error) {
	name, text, _ := strings.Cut(setting, "=")
	value, err := strconv.ParseFloat(text, 64)
	low, high := 1.0, 1e9
	switch name {
	case "prefill":
		h.Token, low = 1/value, 100
	case "decode":
		h.Pass = 1 / value
	case "context":
		h.Context, low = 1/value, 1e4
	case "memory":
		h.KVTokens, low = int(value), 1000
	case "slots":
		h.Slots = int(value)
	case "batch":
		h.BatchTokens, low = int(value), 128
	case "load":
		h.PoolLoad, low = 0, 0
		if value != 0 {
			h.PoolLoad, low = 1/value, 100
		}
	case "drafts":
		h.Drafts, low, high = int(value), 0, 16
	case "noise":
		h.Noise, low, high = value, 0, 1
	default:
		return h, fmt.Errorf("unknown setting %q: expected prefill, decode, context, memory, slots, batch, load, drafts or noise", name)
	}
	if err != nil || !(value >= low && value <= high) {
		return h, fmt.Errorf("%s is %q: expected a number from %g to %g", name, text, low, high)
	}
	return h, nil
}
