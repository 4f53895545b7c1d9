package streamsbench

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// slowModel is the name that chaos/engines/chat.py serves.
	slowModel = "chat"
	// clientTimeout is that of OpenAI's clients.
	clientTimeout = 10 * time.Minute
	// connectGap separates the first requests of a closed loop's clients.
	connectGap = 5 * time.Millisecond
)

// sender is a kind of request. Its lengths are means, in tokens.
type sender struct {
	key            string
	flex, streamed bool
	prompt, output int
}

// sentRequest has the request's own lengths.
type sentRequest struct {
	sender
	sent, firstToken, ended time.Time // zero until they happen
	err                     error
}

// wait returns a stream's time to first token, or its wait so far.
func (r sentRequest) wait() time.Duration { return cmp.Or(r.firstToken, time.Now()).Sub(r.sent) }

// clients sends each request to a random proxy, until its scenario ends.
type clients struct {
	*bench.Scenario
	proxies   []string
	http      *http.Client
	seed      uint64
	sending   sync.WaitGroup
	finishing atomic.Bool

	mu      sync.Mutex
	history []sentRequest
}

// prompts makes the words of each request new to engines that have served earlier trials.
var prompts atomic.Uint64

func newClients(s *bench.Scenario, proxies []string, seed uint64) *clients {
	c := &clients{Scenario: s, proxies: proxies, seed: seed}
	c.http = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1000}, Timeout: clientTimeout}
	s.Cleanup(func() {
		c.sending.Wait()
		c.http.CloseIdleConnections()
	})
	return c
}

func (c *clients) active() bool { return c.Err() == nil && !c.finishing.Load() }

// poisson starts requests at a rate, whether or not the earlier ones have ended.
func (c *clients) poisson(s sender, perSecond float64) {
	random := rand.New(rand.NewPCG(c.seed, 0))
	c.sending.Go(func() {
		for c.active() {
			c.sending.Go(func() { _ = c.send(s) }) // the history has the error
			_ = transport.Sleep(c, time.Duration(random.ExpFloat64()/perSecond*float64(time.Second)))
		}
	})
}

// loop keeps a number of requests in flight. A client whose request has failed stops.
func (c *clients) loop(s sender, inFlight int) {
	for range inFlight {
		c.sending.Go(func() {
			for c.active() && c.send(s) == nil {
			}
		})
		c.Sleep(connectGap)
	}
}

// finish starts no more requests, and waits for those in flight.
func (c *clients) finish() {
	c.finishing.Store(true)
	c.sending.Wait()
}

func (c *clients) requests() []sentRequest {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]sentRequest(nil), c.history...)
}

func (c *clients) send(s sender) error {
	c.mu.Lock()
	id := len(c.history)
	random := rand.New(rand.NewPCG(c.seed, uint64(id)+1))
	s.prompt = s.prompt/2 + random.IntN(s.prompt+1)
	s.output = s.output/2 + random.IntN(s.output+1)
	c.history = append(c.history, sentRequest{sender: s, sent: time.Now()})
	c.mu.Unlock()
	update := func(change func(*sentRequest)) {
		c.mu.Lock()
		defer c.mu.Unlock()
		change(&c.history[id])
	}

	url := c.proxies[random.IntN(len(c.proxies))] + chatPath
	res, err := post(c, c.http, url, s.key, s.body())
	if err == nil {
		defer res.Body.Close()
		if s.streamed {
			err = readEvents(res.Body, func(data []byte) {
				if bytes.Contains(data, []byte(`"choices"`)) {
					update(func(r *sentRequest) { r.firstToken = cmp.Or(r.firstToken, time.Now()) })
				}
			})
		} else {
			_, err = new(bytes.Buffer).ReadFrom(res.Body)
		}
	}
	update(func(r *sentRequest) {
		r.ended = time.Now()
		r.err = err
	})
	return err
}

// body has words that are one token each, for mock engines and for the tokenizer of chaos/engines/chat.py.
func (s sender) body() []byte {
	tier := "auto"
	if s.flex {
		tier = "flex"
	}
	body := fmt.Appendf(nil, `{"model":%q,"service_tier":%q,"max_tokens":%d,"stream":%t,`, slowModel, tier, s.output, s.streamed)
	if s.streamed {
		body = append(body, `"stream_options":{"include_usage":true},`...)
	}
	body = append(body, `"messages":[{"role":"user","content":"`...)
	words := rand.New(rand.NewPCG(prompts.Add(1), 0))
	for range s.prompt {
		body = fmt.Appendf(body, "w%d ", 1000+words.IntN(60_000))
	}
	return append(body, `"}]}`...)
}
