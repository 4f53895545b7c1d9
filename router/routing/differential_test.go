package routing

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

const (
	mixedRequests = 400
	mixedGap      = 251 * time.Millisecond // keeps requests apart from the core's timers
	mixedDuration = mixedRequests * mixedGap
)

// addMixedFleet makes the first engine able to serve everything, and one rank of the second faulty.
// Two of three fleets differ in nothing else, so that no other gain hides a loss from that fault.
func (s *simulation) addMixedFleet(random *rand.Rand, seed int) (ranks []*simRank) {
	mixed := seed/int(faultKinds-1)%3 == 0
	for i := range 3 + random.IntN(3) {
		e := s.addEngine(1 + random.IntN(2))
		e.adapter = i == 0 || !mixed || random.IntN(2) == 0
		if mixed && i > 0 && random.IntN(3) == 0 {
			e.context = 300
		}
		for _, k := range e.ranks {
			if i == 1 && k.number == 0 {
				k.fault = 1 + fault(seed)%(faultKinds-1)
			} else if mixed && i > 0 && random.IntN(4) == 0 {
				k.fault = fault(random.IntN(int(faultKinds)))
			}
			k.from = time.Duration(random.Int64N(int64(mixedDuration / 8)))
			if random.IntN(2) == 0 {
				k.until = mixedDuration / 3 // it returns
			}
		}
		ranks = append(ranks, e.ranks...)
	}
	return ranks
}

// mixedTraffic returns turns of conversations. A few requests fail everywhere, and clients repeat them.
func mixedTraffic(random *rand.Rand) (requests []simRequest) {
	for session := uint32(1); len(requests) < mixedRequests; session++ {
		r := simRequest{session: session, tokens: 20 + random.IntN(400), adapter: random.IntN(8) == 0}
		if i := len(requests) - 1 - random.IntN(30); i >= 0 && random.IntN(2) == 0 && requests[i].status == 0 {
			r = requests[i]
			r.tokens += 1 + random.IntN(50)
		}
		r.stream = random.IntN(2) == 0
		r.duration = time.Duration(random.Int64N(int64(8 * time.Second)))
		r.timeout = time.Second << random.IntN(4)
		if random.IntN(60) == 0 {
			r.status = []int{http.StatusBadRequest, http.StatusInternalServerError}[random.IntN(2)]
			requests = append(requests, r, r)
		}
		requests = append(requests, r)
	}
	return requests[:mixedRequests]
}

func TestNeverWorseThanRoundRobin(t *testing.T) {
	seeds := testtier.System.Size(3, 18)
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { compareWithRoundRobin(t, seed) })
		})
	}
}

func compareWithRoundRobin(t *testing.T, seed int) {
	s := &simulation{T: t}
	random := rand.New(rand.NewPCG(uint64(seed), 35))
	ranks := s.addMixedFleet(random, seed)
	s.start()
	var clients sync.WaitGroup
	var ours atomic.Int32
	roundRobin := int32(0)
	ejected := map[*simRank]string{}
	for i, r := range mixedTraffic(random) {
		s.locked(func() {
			s.engines[2].unlisted = i/12 == 20 // it registers again while it has requests
			if ranks[i%len(ranks)].respond(time.Since(s.began), r) != http.StatusOK {
				roundRobin++
			}
		})
		clients.Go(func() {
			if s.send(r) == nil {
				ours.Add(1)
			}
		})
		if time.Sleep(mixedGap); i%12 == 0 { // an ejection lasts longer
			for k, reason := range s.out() {
				ejected[k] = reason
			}
		}
	}
	clients.Wait()
	t.Logf("%d requests failed; round robin fails %d", ours.Load(), roundRobin)
	if ours.Load() > roundRobin {
		t.Error("more requests failed than with round robin")
	}
	for _, k := range ranks {
		if k.fault == noFault && ejected[k] != "" {
			t.Errorf("healthy rank %s/%d was out of service: %s", k.engine.name, k.number, ejected[k])
		}
		if n := len(k.served); k.until < mixedDuration && (n == 0 || k.served[n-1] < k.until) {
			t.Errorf("rank %s/%d got no request after its fault %d", k.engine.name, k.number, k.fault)
		}
	}
	if load := s.booked(); load != "" {
		t.Errorf("load remains booked: %s", load)
	}
}
