package engineapi

import (
	"context"
	"io"
	"strconv"
	"strings"
)

// maxGauge bounds a count that an engine reports.
const maxGauge = 1 << 20

// Gauge is an engine's count of the requests on one rank.
type Gauge struct{ Running, Waiting int }

// Gauges has a Gauge for each data-parallel rank of an engine.
type Gauges map[int]Gauge

// Of returns the counts of the rank that a rank header selects, or the sum of all ranks for an empty header.
func (all Gauges) Of(rankHeader string) (sum Gauge, ok bool) {
	for rank, g := range all {
		if rankHeader == "" || rankHeader == strconv.Itoa(rank) {
			sum.Running += g.Running
			sum.Waiting += g.Waiting
			ok = true
		}
	}
	return sum, ok
}

// VLLMGauges reads vLLM's /metrics.
func (e Engine) VLLMGauges(ctx context.Context) (gauges Gauges, err error) {
	err = e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		gauges, err = readVLLMGauges(response)
		return err
	})
	return gauges, err
}

// readVLLMGauges prefers the count of the requests that wait for capacity. The plain count also has those that wait
// for an adapter slot or a transfer, which does not show that the rank is full.
func readVLLMGauges(metrics io.Reader) (Gauges, error) {
	running := map[int]int{}
	waiting := map[int]int{}
	forCapacity := map[int]int{}
	err := scanLines(metrics, "vllm:num_requests_", func(rest string) {
		name, series, labeled := strings.Cut(rest, "{")
		if !labeled {
			name, series, _ = strings.Cut(rest, " ")
			series = "}" + series
		}
		labels, value := readSeries(series)
		rank, _ := strconv.Atoi(labels["engine"]) // a single rank may have no label
		switch {
		case labels == nil || !(value >= 0 && value <= maxGauge) || rank < 0 || rank >= maxRanks:
		case name == "running":
			running[rank] = int(value)
		case name == "waiting":
			waiting[rank] = int(value)
		case name == "waiting_by_reason" && labels["reason"] == "capacity":
			forCapacity[rank] = int(value)
		}
	})
	if len(forCapacity) > 0 {
		waiting = forCapacity
	}
	gauges := Gauges{}
	for rank, n := range running {
		gauges[rank] = Gauge{Running: n, Waiting: waiting[rank]}
	}
	return gauges, err
}

// SGLangGauges reads SGLang's /v1/loads, which needs no flag.
func (e Engine) SGLangGauges(ctx context.Context) (Gauges, error) {
	var response struct {
		Loads []struct {
			Rank    int    `json:"dp_rank"`
			Running uint32 `json:"num_running_reqs"`
			Waiting uint32 `json:"num_waiting_reqs"`
		} `json:"loads"`
	}
	err := e.call(ctx, "/v1/loads", nil, &response)
	gauges := Gauges{}
	for _, l := range response.Loads {
		gauges[l.Rank] = Gauge{Running: int(min(l.Running, maxGauge)), Waiting: int(min(l.Waiting, maxGauge))}
	}
	return gauges, err
}
