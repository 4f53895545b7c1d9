package limited

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

// StartPatientClients starts clients that each repeat one long JSON query, and wait up to 30 s for it. stop returns
// how many got scores, and how many did not.
func (c *Cluster) StartPatientClients(clients, tokens int) (stop func() (served, failed int64)) {
	const timeout = 30 * time.Second
	body := []byte(`{"model_name":"` + pacedfleet.Model + `","token_ids":[`)
	random := rand.New(rand.NewPCG(c.Seed, 1))
	for range tokens {
		body = append(strconv.AppendInt(body, random.Int64N(100_000), 10), ',')
	}
	body = append(body[:len(body)-1], "]}"...)
	header := http.Header{"Content-Type": {"application/json"}, api.TimeoutHeader: {strconv.Itoa(int(timeout.Milliseconds()))}}
	client := &http.Client{Timeout: timeout, Transport: &http.Transport{MaxIdleConnsPerHost: clients}}
	nodes := c.running()

	var served, failed atomic.Int64
	end := c.background(func(ctx context.Context) {
		var all sync.WaitGroup
		for i := range clients {
			all.Go(func() {
				for ctx.Err() == nil {
					if succeeds(ctx, client, http.MethodPost, nodes[i%len(nodes)].url("query"), header, body) {
						served.Add(1)
					} else if transport.Sleep(ctx, paceInterval) == nil {
						failed.Add(1)
					}
				}
			})
		}
		all.Wait()
	})
	return func() (int64, int64) {
		end()
		return served.Load(), failed.Load()
	}
}

func succeeds(ctx context.Context, client *http.Client, method, url string, header http.Header, body []byte) bool {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return false
	}
	req.Header = header
	res, err := client.Do(req)
	if err != nil {
		return false
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	return err == nil && res.StatusCode == http.StatusOK
}

// Probes counts the readiness probes of one node.
type Probes struct{ Total, Failed, MostInARow int }

// StartProbes probes every node as the chart has a kubelet do: on a new connection, with a period and a timeout of 2 s.
func (c *Cluster) StartProbes() (stop func() []Probes) {
	const period = 2 * time.Second
	client := &http.Client{Timeout: period, Transport: &http.Transport{DisableKeepAlives: true}}
	results := make([]Probes, len(c.running()))
	var stops []func()
	for i, n := range c.running() {
		stops = append(stops, c.background(func(ctx context.Context) {
			p, inARow := &results[i], 0
			for next := time.Now(); transport.Sleep(ctx, time.Until(next)) == nil; next = next.Add(period) {
				p.Total++
				if succeeds(c.ctx, client, http.MethodGet, n.url("ready?check=isolation"), http.Header{}, nil) {
					inARow = 0
					continue
				}
				inARow++
				p.Failed++
				p.MostInARow = max(p.MostInARow, inARow)
			}
		}))
	}
	return func() []Probes {
		for _, stop := range stops {
			stop()
		}
		return results
	}
}

// StartBusyLoops runs processes that only compute on the nodes' core. It needs Config.Apart.
func (c *Cluster) StartBusyLoops(loops int) (stop func() error) {
	ctx, cancel := context.WithCancel(c.ctx)
	command := slices.Concat(c.onNodeCore, []string{"sh", "-c", "while :; do :; done"})
	var started []*exec.Cmd
	var errs error
	for range loops {
		loop := exec.CommandContext(ctx, command[0], command[1:]...)
		errs = errors.Join(errs, loop.Start())
		started = append(started, loop)
	}
	return func() error {
		cancel()
		for _, loop := range started {
			_ = loop.Wait() // it was killed
		}
		return errs
	}
}
