package engineapi

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/indexer/bounded"
)

const (
	cacheMetric   = "vllm:cache_config_info"
	maxMetricLine = 1 << 20
)

// cacheConfig is what the series of cacheMetric say. vLLM has one series for each rank.
type cacheConfig struct {
	// Events of full-attention layers use effectiveSize. That is larger than blockSize if sliding-window layers
	// have smaller blocks, and with decode context parallelism. Older versions, and models without full attention,
	// report only blockSize.
	blockSize, effectiveSize uint32
	// capacity is the number of blocks of the largest rank. It includes the blocks of all cache groups, so it is
	// an upper bound for the indexed group.
	capacity uint32
	ranks    map[uint32]bool // at most maxRanks+1
}

// cacheConfig reads vLLM's /metrics. The result is empty if the metrics are disabled, and after an error.
func (e Engine) cacheConfig(ctx context.Context) (cacheConfig, error) {
	c := cacheConfig{ranks: map[uint32]bool{}}
	err := e.exchange(ctx, "/metrics", nil, func(response io.Reader) error { return scanMetric(response, cacheMetric, c.add) })
	switch {
	case errors.Is(err, errNoRoute):
		return cacheConfig{}, nil
	case err != nil:
		return cacheConfig{}, err
	}
	return c, nil
}

func (c *cacheConfig) add(labels map[string]string, _ float64) {
	number := func(label string) uint32 {
		n, err := strconv.ParseUint(labels[label], 10, 32)
		if err != nil { // such as "None"
			return 0
		}
		return uint32(n)
	}
	c.blockSize = max(c.blockSize, number("block_size"))
	c.effectiveSize = max(c.effectiveSize, number("effective_attention_block_size"))
	c.capacity = max(c.capacity, number("num_gpu_blocks"))
	if rank, err := strconv.ParseUint(labels["engine"], 10, 16); err == nil && len(c.ranks) <= maxRanks {
		c.ranks[uint32(rank)] = true
	}
}

// scanMetric calls visit for each series of one metric in Prometheus's text format.
func scanMetric(metrics io.Reader, name string, visit func(labels map[string]string, value float64)) error {
	return scanLines(metrics, name+"{", func(rest string) { visit(readSeries(rest)) })
}

// scanLines calls visit with the rest of each line that has a beginning. It holds one line at a time, and has no limit
// on the total, because vLLM's metrics grow with each set of adapters that has ever run together.
func scanLines(metrics io.Reader, beginning string, visit func(rest string)) error {
	prefix := []byte(beginning)
	lines := bufio.NewReaderSize(metrics, 32<<10)
	var series []byte
	for {
		part, err := lines.ReadSlice('\n')
		part, wanted := bytes.CutPrefix(part, prefix)
		series = append(series[:0], part...)
		for errors.Is(err, bufio.ErrBufferFull) {
			part, err = lines.ReadSlice('\n')
			if wanted {
				series = append(series, part...)
			}
			if len(series) > maxMetricLine {
				return fmt.Errorf("a series of %s %w of %d MiB", strings.TrimSuffix(beginning, "{"), bounded.ErrTooLarge, maxMetricLine>>20)
			}
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if wanted {
			visit(string(series))
		}
		if err != nil {
			return nil
		}
	}
}

// readSeries parses a line of Prometheus's text format, from its first label on. It returns nil labels for a
// malformed line.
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

const adapterMetric = "vllm:lora_requests_info"

// AdapterUse is what vLLM's metric vllm:lora_requests_info says. Each set of adapters that has run
// together keeps its series, whose value is the time at which it last ran.
type AdapterUse struct {
	Slots int                // --max-loras; 0 = unknown
	Last  map[string]float64 // by adapter: when it last ran, on the engine's clock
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
	err := scanMetric(metrics, adapterMetric, func(labels map[string]string, at float64) {
		if slots, err := strconv.ParseUint(labels["max_lora"], 10, 16); err == nil {
			use.Slots = int(slots)
		}
		running := labels["running_lora_adapters"]
		if use.Slots > 0 && strings.Count(running, ",") >= use.Slots { // more adapters than slots, so some of them only waited
			return
		}
		for name := range strings.SplitSeq(running, ",") {
			if wanted[name] && at > use.Last[name] {
				use.Last[strings.Clone(name)] = at
			}
		}
	})
	return use, err
}
