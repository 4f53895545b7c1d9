package gate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// client sends queries whose time is proportional to their size.
type client struct {
	timeout time.Duration
	size    int

	sent, served atomic.Int64
}

func (c *client) String() string {
	return fmt.Sprintf("{timeout %v, %d bytes: %d of %d served}", c.timeout, c.size, c.served.Load(), c.sent.Load())
}

func (c *client) cost() time.Duration { return queryTime/2 + time.Duration(c.size)*10 }

// machine has cores in virtual time, which the slots outnumber.
type machine struct {
	*QueryGate
	cores chan struct{}
}

func newMachine(cores int) *machine {
	m := &machine{cores: make(chan struct{}, cores)}
	m.QueryGate = New(Config{
		MaxWait: time.Second,
		Cores:   func() int { return cores },
		GiveWay: func() { m.compute(queryTime / 10) },
	})
	return m
}

func (m *machine) compute(d time.Duration) {
	m.cores <- struct{}{}
	time.Sleep(d)
	<-m.cores
}

func (m *machine) query(c *client) {
	began := time.Now()
	c.sent.Add(1)
	ticket, err := m.Enter(context.Background(), c.timeout, c.size)
	if err != nil {
		return
	}
	m.cores <- struct{}{}
	ticket.since = time.Now() // a real goroutine needs a core to return from Enter
	time.Sleep(c.cost())
	ticket.Leave()
	<-m.cores
	if c.timeout == 0 || time.Since(began) < c.timeout {
		c.served.Add(1)
	}
}

// A modest client needs a fifth of the machine, and a greedy one repeats its queries on many connections.
func TestNoClientStarvesAnother(t *testing.T) {
	timeouts := []time.Duration{0, 100 * time.Millisecond, RouterTimeout, 490 * time.Millisecond, 500 * time.Millisecond, 30 * time.Second}
	sizes := []int{200, 10 << 10, 100 << 10, 1 << 20}
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 0))
		draw := func() *client {
			return &client{timeout: timeouts[random.IntN(len(timeouts))], size: sizes[random.IntN(len(sizes))]}
		}
		modest, greedy := draw(), draw()
		for greedy.size == modest.size && (greedy.timeout/RouterTimeout == modest.timeout/RouterTimeout) {
			greedy = draw()
		}
		cores := 1 + 3*random.IntN(2)
		synctest.Test(t, func(t *testing.T) {
			m := newMachine(cores)
			defer m.Close()
			var clients sync.WaitGroup
			end := time.Now().Add(2 * time.Second)
			for range 100 * cores {
				clients.Go(func() {
					for ; time.Now().Before(end); time.Sleep(20 * queryTime) {
						m.query(greedy)
					}
				})
			}
			for ; time.Now().Before(end); time.Sleep(5 * modest.cost() / time.Duration(cores)) {
				clients.Go(func() { m.query(modest) })
			}
			clients.Wait()
			greedyShare := float64(greedy.served.Load()) * greedy.cost().Seconds() / 2 / float64(cores)
			if modest.served.Load() < modest.sent.Load()*9/10 || greedyShare < 0.5 {
				t.Errorf("seed %d, %d cores: modest %v, greedy %v", seed, cores, modest, greedy)
			}
		})
	}
}

// queryInParts reads at other nodes between its parts. Without a later part, it does not return.
func (m *machine) queryInParts(c *client, first, later time.Duration) {
	began := time.Now()
	c.sent.Add(1)
	ticket, err := m.Enter(context.Background(), c.timeout, c.size)
	if err != nil {
		return
	}
	defer ticket.Leave()
	compute := func(d time.Duration) {
		m.cores <- struct{}{}
		ticket.since = time.Now() // as in query
		time.Sleep(d)
		<-m.cores
	}
	compute(first)
	ticket.StepAway()
	time.Sleep(queryTime)
	if later > 0 && ticket.Return(context.Background()) == nil {
		compute(later)
	}
	if time.Since(began) < c.timeout {
		c.served.Add(1)
	}
}

// Routers need a quarter of the machine. The other client lists a large fleet as text.
func TestWorkAfterAReturnCountsAgainstItsClient(t *testing.T) {
	const first, later, duration = queryTime / 5, 2 * queryTime, 2 * time.Second
	for _, cores := range []int{1, 4} {
		for _, connections := range []int{16, 200} {
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(cores)
				defer m.Close()
				routers, patient := &client{timeout: RouterTimeout}, &client{timeout: 30 * time.Second}
				var clients sync.WaitGroup
				end := time.Now().Add(duration)
				for range connections * cores {
					clients.Go(func() {
						for ; time.Now().Before(end); time.Sleep(queryTime) {
							m.queryInParts(patient, first, later)
						}
					})
				}
				for ; time.Now().Before(end); time.Sleep(4 * first / time.Duration(cores)) {
					clients.Go(func() { m.queryInParts(routers, first, 0) })
				}
				clients.Wait()
				patientShare := float64(patient.served.Load()) * (first + later).Seconds() / duration.Seconds() / float64(cores)
				if routers.served.Load() < routers.sent.Load()*9/10 || patientShare < 0.5 {
					t.Errorf("%d cores, %d connections each: routers %v, patient %v", cores, connections, routers, patient)
				}
			})
		}
	}
}

// Patient clients wait 0.3 s each, and state no timeout. Others of that kind leave.
func TestRefusalsEndWithTheDepartures(t *testing.T) {
	for departures, lasting := range map[int]time.Duration{1: 0, 1000: maxImpatience + time.Second} {
		withNode(t, func(t *testing.T, n *node) {
			end := time.Now().Add(lasting + 4*time.Second)
			for range 300 {
				n.queries.Go(func() {
					for ; time.Now().Before(end); time.Sleep(50 * queryTime) {
						if ticket, err := n.Enter(t.Context(), 0, 0); err == nil {
							time.Sleep(queryTime)
							ticket.Leave()
						}
					}
				})
			}
			time.Sleep(time.Second)
			for range departures {
				n.queries.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 10*queryTime)
					defer cancel()
					ticket, _ := n.Enter(ctx, 0, 0)
					ticket.Leave()
				})
			}
			time.Sleep(lasting)
			refused := n.Totals().Refused
			n.queries.Wait()
			if got := n.Totals(); got.Refused > refused || (refused > 0) != (lasting > 0) || got.Abandoned == 0 {
				t.Errorf("%d departures: %d refused in %v, and at the end %+v", departures, refused, lasting, got)
			}
		})
	}
}

func TestSlotsFollowAResize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cores int
		g := New(Config{MaxWait: time.Second, Cores: func() int { return cores }, GiveWay: func() {}})
		defer g.Close()
		for _, cores = range []int{2, 16, 1} {
			var tickets []Ticket
			for {
				ticket, err := g.Enter(t.Context(), 0, 0)
				if err != nil {
					break
				}
				tickets = append(tickets, ticket)
			}
			if len(tickets) != SlotsPerCore*cores {
				t.Errorf("%d slots on %d cores", len(tickets), cores)
			}
			for i := range tickets {
				tickets[i].Leave()
			}
			synctest.Wait()
		}
	})
}

func TestJobWithManySizesGetsOneShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(1)
		defer m.Close()
		var clients sync.WaitGroup
		end := time.Now().Add(3 * time.Second)
		for i := range 60 {
			job := &client{timeout: 30 * time.Second, size: 1 << (10 + 2*(i%6))}
			clients.Go(func() {
				for ; time.Now().Before(end); time.Sleep(queryTime) {
					m.query(job)
				}
			})
		}
		router := &client{timeout: RouterTimeout, size: 200}
		for ; time.Now().Before(end); time.Sleep(4 * router.cost()) {
			clients.Go(func() { m.query(router) })
		}
		clients.Wait()
		if router.served.Load() < router.sent.Load()*99/100 {
			t.Error(router)
		}
	})
}

// Twice the capacity arrives for three tenths of the timeout.
func TestShortSurgeIsServedWithAnyTimeout(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		for _, timeout := range []time.Duration{99 * queryTime, 249 * queryTime, RouterTimeout, 900 * queryTime} {
			if got := n.play(int(timeout*6/10/queryTime), queryTime/2, timeout); got.Refused > 0 {
				t.Errorf("timeout %v: %+v", timeout, got)
			}
		}
	})
}

// The clients leave after RouterTimeout, their sizes differ, and half of the work follows Return.
func TestClientsWithoutATimeoutRarelyWaitInVain(t *testing.T) {
	for _, cost := range []time.Duration{queryTime, 5 * queryTime} {
		withNode(t, func(t *testing.T, n *node) {
			var late atomic.Int64
			queries := int64(16 * time.Second / cost)
			for i := range queries {
				n.queries.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), RouterTimeout)
					defer cancel()
					ticket, err := n.Enter(ctx, 0, sizeUnit<<(2*(i%4)))
					if err == nil {
						time.Sleep(cost / 2)
						ticket.StepAway()
						if ticket.Return(ctx) == nil {
							time.Sleep(cost / 2)
						}
						ticket.Leave()
					}
					if ctx.Err() != nil {
						late.Add(1)
					}
				})
				time.Sleep(cost / 2)
			}
			n.queries.Wait()
			if late.Load() > queries/20 {
				t.Errorf("queries of %v: %d of %d timed out", cost, late.Load(), queries)
			}
		})
	}
}

// Clients of random timeouts and sizes arrive at random, and together need a third of the machine.
func TestSpareCPURefusesNothing(t *testing.T) {
	timeouts := []time.Duration{0, RouterTimeout, time.Second, 30 * time.Second}
	sizes := []int{200, 10 << 10, 100 << 10, 1 << 20}
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 1))
		cores := 1 << random.IntN(4)
		kinds := 1 + random.IntN(6)
		synctest.Test(t, func(t *testing.T) {
			m := newMachine(cores)
			defer m.Close()
			var clients sync.WaitGroup
			end := time.Now().Add(3 * time.Second)
			for range kinds {
				c := &client{timeout: timeouts[random.IntN(len(timeouts))], size: sizes[random.IntN(len(sizes))]}
				arrivals := rand.New(rand.NewPCG(seed, random.Uint64()))
				meanGap := float64(3*c.cost()) * float64(kinds) / float64(cores)
				clients.Go(func() {
					for time.Now().Before(end) {
						clients.Go(func() { m.query(c) })
						time.Sleep(time.Duration(arrivals.ExpFloat64() * meanGap))
					}
				})
			}
			clients.Wait()
			if got := m.Totals(); got.Refused > 0 || got.Admitted == 0 {
				t.Errorf("seed %d, %d cores: %+v", seed, cores, got)
			}
		})
	}
}

// Long queries in every slot would hold up the node's other work for several turns. Short ones must fill the slots.
func TestOnlyLongQueriesPayTheirTurnInAdvance(t *testing.T) {
	for cost, want := range map[time.Duration]int{queryTime / 2: SlotsPerCore, 2 * maxTurn: 1} {
		synctest.Test(t, func(t *testing.T) {
			// The slow polls leave only the shortest turn.
			g := New(Config{MaxWait: time.Second, Cores: oneCore, GiveWay: func() { time.Sleep(2 * maxPause) }})
			defer g.Close()
			var clients sync.WaitGroup
			learned := time.Now().Add(5 * time.Second)
			for range 2 * SlotsPerCore {
				clients.Go(func() {
					for time.Since(learned) < time.Second {
						ticket, err := g.Enter(t.Context(), 0, 0)
						if err != nil {
							t.Error(err)
							return
						}
						time.Sleep(cost)
						ticket.Leave()
					}
				})
			}
			time.Sleep(time.Until(learned))
			most := 0
			for ; time.Since(learned) < time.Second; time.Sleep(cost / 2) {
				g.mu.Lock()
				most = max(most, g.running)
				g.mu.Unlock()
			}
			clients.Wait()
			if most != want {
				t.Errorf("%d queries of %v ran at once, want %d", most, cost, want)
			}
		})
	}
}
