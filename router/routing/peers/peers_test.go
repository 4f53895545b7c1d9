package peers

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/auth/authtest"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const greeting = `{"replica":"other","group":"g"}` + "\n"

func newSet() *Set { return New("g", slog.New(slog.DiscardHandler)) }

// mirrors holds what each set has reported through Changes.
var mirrors = map[*Set]map[Rank]policy.Work{}

func counted(s *Set) map[Rank]policy.Work {
	if mirrors[s] == nil {
		mirrors[s] = map[Rank]policy.Work{}
	}
	s.Changes(func(rank Rank, work policy.Work) { store(mirrors[s], rank, work) })
	return mirrors[s]
}

func await(t *testing.T, s *Set, peers int, want map[Rank]policy.Work) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); s.Count() != peers || !maps.Equal(counted(s), want); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d peers with %v, want %d with %v", s.Count(), counted(s), peers, want)
		}
	}
}

func TestEachOtherReplicaCountsOnceWhileItLives(t *testing.T) {
	sets := []*Set{newSet(), newSet(), newSet()}
	var servers []*httptest.Server
	var addresses []Address
	for _, s := range append(sets, sets[1]) { // one has two addresses
		server := httptest.NewServer(s)
		defer server.Close()
		port := uint16(server.Listener.Addr().(*net.TCPAddr).Port)
		servers = append(servers, server)
		addresses = append(addresses, Address{"127.0.0.1", port})
	}
	early := Rank{"early", 1}
	work := policy.Work{Requests: 4, Tokens: 20, Queued: 10, Further: 3, Claim: policy.ClaimUnit, Sent: 30}
	for _, s := range sets {
		s.Publish(early, work)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { sets[0].Follow(ctx, addresses); close(done) }()
	defer func() { cancel(); <-done }()
	await(t, sets[0], 2, map[Rank]policy.Work{early: work.Plus(work)})

	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		n := random.IntN(3)
		sets[random.IntN(3)].Publish(Rank{fmt.Sprint("w\n", random.IntN(5)), random.Uint32N(2)}, policy.Work{Requests: n, Tokens: 7 * n, Queued: 3 * n})
	}
	sum := maps.Clone(sets[1].own)
	for rank, work := range sets[2].own {
		sum[rank] = sum[rank].Plus(work)
	}
	await(t, sets[0], 2, sum)

	servers[2].Config.Close()
	await(t, sets[0], 1, sets[1].own)
}

// piped serves a handler in memory, so that synctest's clock applies.
func piped(t *testing.T, h http.Handler) http.RoundTripper {
	client, server := net.Pipe()
	l := &oneConnection{conns: make(chan net.Conn, 1)}
	l.conns <- server
	own := authtest.Own(t)
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, authtest.ArrivedOn(own, r))
	})}
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { s.Close(); time.Sleep(time.Minute) })
	return &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return client, nil }}
}

type oneConnection struct {
	net.Listener
	conns chan net.Conn
}

func (l *oneConnection) Close() error { close(l.conns); return nil }
func (l *oneConnection) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func TestPeerWithoutAQueueCountsWhileItLives(t *testing.T) {
	current, _ := json.Marshal(newSet().self) // never fails
	for first, want := range map[string]bool{greeting: false, string(current) + "\n": true} {
		s := newSet()
		during := !want
		err := s.read(strings.NewReader(first+"{}\n"), func() { during = s.AllQueue() })
		if during != want || !s.AllQueue() {
			t.Errorf("%s: all have a queue: %v, and %v after %v", first, during, s.AllQueue(), err)
		}
	}
}

func TestPeerIsBusyWhileItHasWork(t *testing.T) {
	s := newSet()
	stream := greeting + `{"worker":"a","requests":1}
{"worker":"b","requests":1}
{"worker":"a"}
{"worker":"b"}
{"worker":"a","requests":1}
{}
`
	var busy []int // before each line, and after the end
	_ = s.read(strings.NewReader(stream), func() { busy = append(busy, s.Busy()) })
	busy = append(busy, s.Busy())
	if want := []int{0, 0, 1, 1, 1, 0, 1, 0}; !slices.Equal(busy, want) {
		t.Errorf("busy peers: %v, want %v", busy, want)
	}
}

func TestQuietPeerCountsAndFrozenPeerDoesNot(t *testing.T) {
	quiet := newSet()
	quiet.Publish(Rank{"a", 0}, policy.Work{Requests: 1})
	frozen := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, greeting+`{"worker":"a","requests":1}`)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	for want, peer := range []http.Handler{frozen, quiet} {
		synctest.Test(t, func(t *testing.T) {
			s := newSet()
			transport := piped(t, peer)
			go func() { _ = s.follow(t.Context(), transport, netip.MustParseAddrPort("127.0.0.1:1")) }()
			time.Sleep(heartbeat)
			before := len(counted(s))
			time.Sleep(silenceTimeout)
			if after := len(counted(s)); before != 1 || after != want {
				t.Errorf("%d busy ranks, then %d; want 1, then %d", before, after, want)
			}
		})
	}
}

func TestSubscriberThatStopsReadingIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSet()
		res, err := (&http.Client{Transport: piped(t, s)}).Get("http://127.0.0.1" + Path)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		for i := range 100 {
			s.Publish(Rank{"a", 0}, policy.Work{Requests: i})
			time.Sleep(silenceTimeout / 50)
		}
		for range maxPeers {
			if s.subscribe() == nil {
				t.Fatal("the stalled subscriber still has its place")
			}
		}
		if s.subscribe() != nil {
			t.Errorf("more than %d subscribers", maxPeers)
		}
	})
}

func TestBadStreams(t *testing.T) {
	var many strings.Builder
	for i := range maxRanks + 2 {
		fmt.Fprintf(&many, `{"rank":%d,"tokens":1}`+"\n", i)
	}
	for stream, want := range map[string]string{
		"<html>":                                  "invalid character",
		`{"replica":"other","group":"another"}`:   "routing group",
		greeting + `{"worker":"a","queued":-1}`:   "negative",
		greeting + strings.Repeat(" ", maxLine+1): "too long",
		greeting + many.String():                  "busy ranks",
	} {
		if err := newSet().read(strings.NewReader(stream), func() {}); !strings.Contains(err.Error(), want) {
			t.Errorf("%.60q: %v, want %q", stream, err, want)
		}
	}
}

func TestParseAddresses(t *testing.T) {
	if got, err := ParseAddresses("a.svc:9090, [::1]:1"); fmt.Sprint(got) != "[{a.svc 9090} {::1 1}]" {
		t.Errorf("%v, %v", got, err)
	}
	for _, bad := range []string{"a", ":1", "a:0", "a:65536", "http://a:1", "http://a", strings.Repeat("a:1,", maxPeers+1)} {
		if got, err := ParseAddresses(bad); err == nil {
			t.Errorf("%q: %v", bad, got)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add(`{"worker":"a","rank":1,"requests":1,"tokens":99999999999,"queued":2}` + "\n{}\n" + `{"worker":"a","rank":1}`)
	f.Add(`{"requests":1,"further":99999999999,"context":99999999999,"sent":99999999999,"claim":9223372036854775807}` + "\n{}\n")
	f.Add(`{"requests":1,"claim":-1}` + "\n{}\n")
	f.Add(`{"requests":1,"sent":-1}` + "\n{}\n")
	f.Fuzz(func(t *testing.T, stream string) {
		s := newSet()
		defer delete(mirrors, s)
		_ = s.read(strings.NewReader(greeting+stream), func() {
			for _, w := range counted(s) {
				counts := []int{w.Requests, w.Tokens, w.Queued, w.Context, w.Further, w.Sent}
				if slices.Min(counts) < 0 || slices.Max(counts) > maxWork || w.Claim < 0 || w.Claim > maxClaim {
					t.Errorf("counted %+v", w)
				}
			}
		})
		if s.Count() != 0 || s.Busy() != 0 || len(counted(s)) != 0 {
			t.Errorf("%d peers, %d busy ones and %v after the end", s.Count(), s.Busy(), counted(s))
		}
	})
}
