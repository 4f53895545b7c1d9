package engineapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// ErrUnreported is wrapped when an engine does not say where it publishes, and Engine.Ports is unset.
var ErrUnreported = errors.New("serves neither /kv_event_sources (vLLM 0.31 or later) nor /server_info (SGLang)")

// PortFlagsAdvice is the remedy for ErrUnreported in the commands that take engine URLs.
const PortFlagsAdvice = "add --events-port 5557 --replay-port 6557, or the fixed ports of its --kv-events-config; " +
	"engines on one host need one port per URL, separated by commas"

// Ports are the ports in an engine's --kv-events-config; 0 = none. Rank r publishes on each port plus r.
type Ports struct{ Events, Replay uint16 }

func (p Ports) source(host string, rank uint32, topic string) Source {
	at := func(base uint16) string {
		if base == 0 {
			return ""
		}
		return "tcp://" + net.JoinHostPort(strings.Trim(host, "[]"), fmt.Sprint(uint32(base)+rank))
	}
	return Source{rank, at(p.Events), at(p.Replay), topic}
}

// describeByPorts describes a vLLM before 0.31, which does not report its publishers. The ports come from the
// operator, and the ranks from the engine's metrics. A port is never guessed, because another engine on the host
// may publish there.
func (e Engine) describeByPorts(ctx context.Context) (d Description, err error) {
	if e.Ports.Events == 0 {
		return d, fmt.Errorf("%s %w", e.URL, ErrUnreported)
	}
	cache, err := e.cacheConfig(ctx)
	denied := StatusOf(err) == http.StatusUnauthorized || StatusOf(err) == http.StatusForbidden // a refusal is lasting, so it is treated like disabled metrics
	if err != nil && !denied {
		return d, fmt.Errorf("read the engine's ranks: %w", err)
	}
	if len(cache.ranks) > maxRanks {
		return d, fmt.Errorf("%s reports more than the limit of %d ranks", e.URL, maxRanks)
	}
	ranks := slices.Sorted(maps.Keys(cache.ranks))
	if len(ranks) == 0 {
		ranks = []uint32{0}
	}
	for _, rank := range ranks {
		d.Sources = append(d.Sources, e.Ports.source("*", rank, ""))
	}
	d.setCache(cache, err)
	return d, nil
}

// sglangPublisher is the member kv_events of SGLang's /server_info.
type sglangPublisher struct {
	Host       string `json:"endpoint_host"`
	Port       uint16 `json:"endpoint_port_base"`
	ReplayPort uint16 `json:"replay_endpoint_port_base"`
	Topic      string `json:"topic"`
	BlockSize  uint32 `json:"block_size"`
	Ranks      uint32 `json:"dp_size"`
}

// sglangArguments are the server's own arguments in /server_info.
type sglangArguments struct {
	EventsConfig string `json:"kv_events_config"`
	PageSize     uint16 `json:"page_size"`
	ContextRanks uint16 `json:"dcp_size"`
	Ranks        uint32 `json:"dp_size"`
}

// complete fills in what older versions of SGLang leave out of p. Version 0.5.12 reports no publisher at all, and
// versions before 0.5.22 report no replay port. Version 0.5.17 also omits the factor of decode context parallelism
// from the block size.
func (a sglangArguments) complete(p sglangPublisher) sglangPublisher {
	config := struct {
		Publisher string `json:"publisher"`
		Endpoint  string `json:"endpoint"`
		Topic     string `json:"topic"`
		Replay    string `json:"replay_endpoint"`
	}{Endpoint: "tcp://*:5557"}
	if json.Unmarshal([]byte(a.EventsConfig), &config) != nil || config.Publisher != "zmq" {
		return p
	}
	if p.Port == 0 {
		p = sglangPublisher{Topic: config.Topic, BlockSize: uint32(a.PageSize), Ranks: a.Ranks}
		p.Host, p.Port = splitEndpoint(config.Endpoint)
	}
	if p.ReplayPort == 0 {
		_, p.ReplayPort = splitEndpoint(config.Replay)
	}
	if p.BlockSize == uint32(a.PageSize) {
		p.BlockSize *= uint32(max(a.ContextRanks, 1))
	}
	return p
}

// splitEndpoint returns port 0 unless the endpoint is a TCP address.
func splitEndpoint(endpoint string) (host string, port uint16) {
	address, tcp := strings.CutPrefix(endpoint, "tcp://")
	colon := strings.LastIndexByte(address, ':')
	n, err := strconv.ParseUint(address[colon+1:], 10, 16)
	if !tcp || colon < 0 || err != nil {
		return "", 0
	}
	return address[:colon], uint16(n)
}
