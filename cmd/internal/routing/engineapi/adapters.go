package engineapi

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"strconv"
	"strings"
)

const (
	adapterMetric = "vllm:lora_requests_info{"
	maxMetricLine = 1 << 20
)

// AdapterUse is what vLLM's metric vllm:lora_requests_info says. Each set of adapters that has run
// together keeps its series, whose value is the time at which it last ran.
type AdapterUse struct {
	Slots int                // --max-loras; 0 = unknown
	Last  map[string]float64 // by adapter, on the engine's clock
}

// AdapterUse reads /metrics. It keeps only the adapters that are wanted.
func (e Engine) AdapterUse(ctx context.Context, wanted map[string]bool) (use AdapterUse, err error) {
	err = e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		use, err = readAdapterUse(response, wanted)
		return err
	})
	return use, err
}

func readAdapterUse(metrics io.Reader, wanted map[string]bool) (AdapterUse, error) {
	use := AdapterUse{Last: map[string]float64{}}
	lines := bufio.NewScanner(metrics)
	lines.Buffer(nil, maxMetricLine)
	for lines.Scan() {
		series, found := bytes.CutPrefix(lines.Bytes(), []byte(adapterMetric))
		if !found {
			continue
		}
		labels, at := readSeries(string(series))
		if slots, err := strconv.ParseUint(labels["max_lora"], 10, 16); err == nil {
			use.Slots = int(slots)
		}
		running := labels["running_lora_adapters"]
		if use.Slots > 0 && strings.Count(running, ",") >= use.Slots { // some only waited for a slot
			continue
		}
		for name := range strings.SplitSeq(running, ",") {
			if wanted[name] && at > use.Last[name] {
				use.Last[strings.Clone(name)] = at
			}
		}
	}
	return use, lines.Err()
}

// readSeries reads a line of Prometheus's text format from its first label on. It returns no labels for a malformed one.
func readSeries(text string) (labels map[string]string, value float64) {
	labels = map[string]string{}
	for !strings.HasPrefix(text, "}") {
		name, rest, _ := strings.Cut(text, "=")
		quoted, err := strconv.QuotedPrefix(rest)
		if err != nil {
			return nil, 0
		}
		labels[name], _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
		text = strings.TrimLeft(rest[len(quoted):], ", ")
	}
	number, _, _ := strings.Cut(strings.TrimSpace(text[1:]), " ") // a timestamp may follow
	value, err := strconv.ParseFloat(number, 64)
	if err != nil {
		return nil, 0
	}
	return labels, value
}
