package routing

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth/authtest"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// fault is what a simulated rank does with requests, while its engine's /health passes.
type fault int

const (
	noFault      fault = iota
	rejectsAll         // with 400
	rejectsLong        // prompts, with 400, although its context holds them
	failsAll           // with 500
	failsClients       // with 500, but generates a token for a probe
	stalls
	refuses // with 503
	faultKinds
)

type simRank struct {
	engine      *simEngine
	number      int
	fault       fault
	from, until time.Duration     // of the fault
	cached      map[uint32]uint64 // tokens by session
	served      []time.Duration
	requests    int // from clients
}

type simEngine struct {
	name     string
	context  int
	adapter  bool // it serves the adapter a
	sglang   bool
	ranks    []*simRank
	unlisted bool
	period   api.DrainPeriod // of its drain; zero = it is not drained
	health   int             // the status of /health and /ready; 0 = 200
	frozen   bool
	keyed    bool           // the core lacks its key
	calls    map[string]int // from the core, by path
}

type simRequest struct {
	session           uint32
	tokens            int
	adapter, stream   bool
	status            int // with which every rank fails it; 0 = none
	duration, timeout time.Duration
}

// simulation is a core with an index and engines in memory. It runs in a synctest bubble.
type simulation struct {
	*testing.T
	own     net.Conn // a connection of the router's user; nil until it is needed
	core    *Core
	began   time.Time
	mu      sync.Mutex // guards the engines and their ranks
	engines []*simEngine
	query   http.HandlerFunc // replaces the scores of the ranks' caches; may be nil
	workers http.HandlerFunc // replaces the list of the engines; may be nil
	report  http.HandlerFunc // receives the reports; may be nil
	log     slog.Handler     // may be nil

	transport http.RoundTripper // replaces the engines' own responses; may be nil
}

func (s *simulation) addEngine(ranks int) *simEngine {
	e := &simEngine{name: fmt.Sprint("e", len(s.engines)), context: 4096, calls: map[string]int{}}
	for number := range ranks {
		e.ranks = append(e.ranks, &simRank{engine: e, number: number, until: time.Hour, cached: map[uint32]uint64{}})
	}
	s.engines = append(s.engines, e)
	return e
}

func (s *simulation) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

type pipeListener struct {
	net.Listener
	conns chan net.Conn
}

func (l pipeListener) Close() error { close(l.conns); return nil }

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// start runs the core with its default configuration.
func (s *simulation) start() {
	listener := pipeListener{conns: make(chan net.Conn)}
	index := &http.Server{Handler: http.HandlerFunc(s.serveIndex)}
	go func() { _ = index.Serve(listener) }()
	shared := http.DefaultTransport // the index's client copies it
	http.DefaultTransport = &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		listener.conns <- server
		return client, nil
	}}
	core, err := New(Defaults("index"), slog.New(cmp.Or(s.log, slog.DiscardHandler)))
	http.DefaultTransport = shared
	if err != nil {
		s.Fatal(err)
	}
	core.engines.Transport = cmp.Or[http.RoundTripper](s.transport, s)
	s.core = core
	s.began = time.Now()
	stop := core.Start()
	s.Cleanup(func() { stop(); index.Close() })
	time.Sleep(time.Second)
}

func (s *simulation) serveIndex(w http.ResponseWriter, r *http.Request) {
	if s.query != nil && r.URL.Path == "/query" {
		s.query(w, r)
		return
	}
	if s.workers != nil && r.URL.Path == "/workers" {
		s.workers(w, r)
		return
	}
	if s.report != nil && r.URL.Path == "/routing/report" {
		s.report(w, r)
		return
	}
	var query struct {
		Tokens []uint32 `json:"token_ids"`
	}
	_ = json.NewDecoder(r.Body).Decode(&query) // a GET has no body
	workers := []api.Worker{}
	scores := api.Scores{Instances: map[string]api.Score{}}
	s.mu.Lock()
	for _, e := range s.engines {
		if e.unlisted {
			continue
		}
		worker := api.Worker{Instance: api.ID(e.name), Model: "m", Group: "default", Listeners: map[string]api.Listener{}}
		worker.Draining = e.period.End != 0
		worker.DrainPeriod = e.period
		score := api.Score{DP: map[string]uint64{}}
		for _, k := range e.ranks {
			worker.Listeners[strconv.Itoa(k.number)] = api.Listener{Status: "active", Registration: api.Registration{ServingURL: "http://" + e.name}}
			if len(query.Tokens) > 0 && k.cached[query.Tokens[0]] > 0 {
				n := min(k.cached[query.Tokens[0]], uint64(len(query.Tokens)))
				score.DP[strconv.Itoa(k.number)] = n
				score.GPU = max(score.GPU, n)
			}
		}
		score.CPU = score.GPU
		score.Disk = score.GPU
		workers = append(workers, worker)
		scores.Instances[e.name] = score
	}
	s.mu.Unlock()
	_ = json.NewEncoder(w).Encode(map[string]any{"/workers": workers, "/query": scores}[r.URL.Path])
}

func (s *simulation) rank(host, header string) *simRank {
	number, _ := strconv.Atoi(header) // none is 0
	return s.engines[slices.IndexFunc(s.engines, func(e *simEngine) bool { return e.name == host })].ranks[number]
}

// RoundTrip answers the core's own calls to the engines.
func (s *simulation) RoundTrip(r *http.Request) (*http.Response, error) {
	s.mu.Lock()
	k := s.rank(r.URL.Host, r.Header.Get(upstream.RankHeader))
	e := k.engine
	status := http.StatusOK
	body := "{}"
	e.calls[r.URL.Path]++
	switch {
	case e.frozen:
		status = 0
	case r.URL.Path == "/health" && !e.sglang, r.URL.Path == "/ready":
		status = cmp.Or(e.health, status)
	case r.URL.Path == "/v1/models":
		adapter := map[bool]string{true: `,{"id":"a","parent":"m"}`}[e.adapter]
		body = fmt.Sprintf(`{"data":[{"id":"m","max_model_len":%d,"owned_by":%q}%s]}`, e.context, map[bool]string{true: "sglang"}[e.sglang], adapter)
	case e.keyed:
		status = http.StatusUnauthorized
	case r.URL.Path == request.CompletionsPath:
		status = k.respond(time.Since(s.began), simRequest{tokens: 1})
	}
	s.mu.Unlock()
	if status == 0 {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
}

// respond returns the status for a request, or 0 if the rank never responds.
func (k *simRank) respond(now time.Duration, r simRequest) int {
	active := k.fault
	if now < k.from || now >= k.until {
		active = noFault
	}
	switch {
	case active == stalls || k.engine.frozen:
		return 0
	case active == refuses || k.engine.health != 0:
		return http.StatusServiceUnavailable
	case r.adapter && !k.engine.adapter:
		return http.StatusNotFound
	case active == rejectsAll, active == rejectsLong && r.tokens > 200, r.tokens >= k.engine.context:
		return http.StatusBadRequest
	case active == failsAll, active == failsClients && r.tokens > 1:
		return http.StatusInternalServerError
	}
	return cmp.Or(r.status, http.StatusOK)
}

func (s *simulation) route(r simRequest) (*Route, *request.Error) {
	text := fmt.Sprintf(`{"model":%q,"stream":%v,"prompt":[%d%s]}`, map[bool]string{false: "m", true: "a"}[r.adapter], r.stream, r.session, strings.Repeat(",1", r.tokens-1))
	body, refusal := s.core.NewBody(int64(len(text)))
	if refusal != nil {
		return nil, refusal
	}
	defer body.Release()
	refusal = body.Append(s.Context(), []byte(text))
	if refusal != nil {
		return nil, refusal
	}
	return s.core.Route(s.Context(), Request{Path: request.CompletionsPath, Body: body})
}

// send makes one attempt, as the picker does. It returns the rank if the request succeeded.
func (s *simulation) send(r simRequest) *simRank {
	route, refusal := s.route(r)
	if refusal != nil {
		return nil
	}
	a := route.Next()
	s.mu.Lock()
	k := s.rank(a.URL().Host, a.target.RankHeader)
	status := k.respond(time.Since(s.began), r)
	k.requests++
	s.mu.Unlock()
	if status == 0 {
		if time.Sleep(r.timeout); r.session%2 == 0 {
			a.End(Canceled, nil)
		} else {
			a.End(Broken, errors.New("timeout"))
		}
		return nil
	}
	if status != http.StatusOK {
		a.Responded(status)
		return nil
	}
	if r.stream {
		a.Responded(status)
		a.Observe([]byte("data: {}\n\n"))
	}
	s.locked(func() {
		k.cached[r.session] = max(k.cached[r.session], uint64(r.tokens))
		k.served = append(k.served, time.Since(s.began))
	})
	if time.Sleep(r.duration); !r.stream {
		a.Responded(status)
		a.Observe([]byte("{}"))
	}
	a.End(Completed, nil)
	return k
}

func (s *simulation) get(path string) string {
	ctx, cancel := context.WithTimeout(s.Context(), time.Millisecond)
	defer cancel()
	w := httptest.NewRecorder()
	local := httptest.NewRequestWithContext(ctx, "GET", "http://localhost"+path, nil)
	if s.own == nil {
		s.own = authtest.Own(s.T)
	}
	s.core.PrivateMonitoring().ServeHTTP(w, authtest.ArrivedOn(s.own, local))
	return w.Body.String()
}

var rankOut = regexp.MustCompile(`rank_out\{rank="(\d+)",reason="(\w+)",worker="(\w+)"\}`)

// out returns the reason for each rank that is out of service.
func (s *simulation) out() map[*simRank]string {
	reasons := map[*simRank]string{}
	for _, m := range rankOut.FindAllStringSubmatch(s.get("/metrics"), -1) {
		reasons[s.rank(m[3], m[1])] = m[2]
	}
	return reasons
}

// booked returns the lines in which the core reports its load to a new peer.
func (s *simulation) booked() string {
	_, lines, _ := strings.Cut(s.get("/load"), "\n")
	return lines
}
