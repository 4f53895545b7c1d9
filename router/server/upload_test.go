package server

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// partialUpload is a query for an unknown model, of which only the beginning has been sent.
type partialUpload struct {
	net.Conn
	t    *testing.T
	rest string
}

func beginUpload(t *testing.T, address string, length, sent int) partialUpload {
	t.Helper()
	query, conn := paddedQuery(length), dial(t, address)
	if _, err := io.WriteString(conn, head("/query", fmt.Sprint("Content-Length: ", length))+query[:sent]); err != nil {
		t.Fatal(err)
	}
	return partialUpload{conn, t, query[sent:]}
}

// bodyWasRead is the status for an unknown model.
const bodyWasRead = http.StatusNotFound

func (u partialUpload) finish() int {
	_, _ = io.WriteString(u, u.rest) // the response shows a failure
	return u.response()
}

func (u partialUpload) response() int {
	res, err := http.ReadResponse(bufio.NewReader(u), nil)
	if err != nil {
		u.t.Errorf("no response: %v", err)
		return 0
	}
	res.Body.Close()
	return res.StatusCode
}

// awaitUse waits until the node has read what was sent, as far as the budget shows that.
func awaitUse(t *testing.T, budget *fixedBudget, bytes int64) {
	t.Helper()
	for end := time.Now().Add(deadline); budget.used.Load() < bytes; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d bytes are in use, want %d", budget.used.Load(), bytes)
		}
	}
}

// The bodies are those of 30,000 tokens, and the share is that of a node of 256 MiB.
func TestStalledUploadsDoNotStopOtherQueries(t *testing.T) {
	const length, stalls, share = 200_000, 64, 24 << 20
	for sent, held := range map[int]int64{4 << 10: 0, 40 << 10: 64 << 10, length - 1: 256 << 10} {
		t.Run(fmt.Sprint("after ", sent), func(t *testing.T) {
			budget := newBudget(t, share)
			_, address, _ := run(t, Config{Memory: budget})
			var stalled []partialUpload
			for range stalls {
				stalled = append(stalled, beginUpload(t, address, length, sent))
			}
			awaitUse(t, budget, stalls*held)
			if used := budget.used.Load(); used != stalls*held {
				t.Errorf("%d bytes are in use for %d that have arrived", used, stalls*sent)
			}
			for range 80 {
				if code := beginUpload(t, address, length, 0).finish(); code != bodyWasRead {
					t.Fatalf("beside stalled uploads: %d", code)
				}
			}
			for _, u := range stalled {
				if code := u.finish(); code != bodyWasRead {
					t.Fatalf("an upload whose memory no other request needed: %d", code)
				}
			}
		})
	}
}

func TestStalledUploadIsDroppedOnlyForAnotherRequest(t *testing.T) {
	const length = 2 * largeBody
	for name, c := range map[string]struct {
		share  int64
		places int
	}{"memory": {bodyFactor * length, 2}, "place": {1 << 30, 1}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			budget := newBudget(t, c.share)
			_, address, _ := run(t, Config{Memory: budget, MaxLargeBodies: c.places, QueueTimeout: deadline})
			stalled := beginUpload(t, address, length, length/2)
			awaitUse(t, budget, length)
			if code := beginUpload(t, address, length, 0).finish(); code != bodyWasRead {
				t.Errorf("the request that needs it: %d", code)
			}
			if code := stalled.response(); code != http.StatusRequestTimeout {
				t.Errorf("the stalled upload: %d", code)
			}

			alone := beginUpload(t, address, length, length/2)
			time.Sleep(2500 * time.Millisecond)
			if code := alone.finish(); code != bodyWasRead {
				t.Errorf("a pause while no request waits: %d", code)
			}
		})
	}
}

// The share holds the beginnings of all bodies, but then none of them could be parsed.
func TestPartlyReadBodiesAllFinish(t *testing.T) {
	const length, clients = largeBody, 12
	_, address, _ := run(t, Config{Memory: newBudget(t, clients*length/4), QueueTimeout: deadline})
	var uploads []partialUpload
	for range clients {
		uploads = append(uploads, beginUpload(t, address, length, 40<<10))
	}
	codes := make(chan int)
	for _, u := range uploads {
		go func() { codes <- u.finish() }()
	}
	for range clients {
		if code := <-codes; code != bodyWasRead {
			t.Errorf("status %d", code)
		}
	}
}

// One stalled body has the only place. The large ones without a length wait for it, each with its first 256 KiB.
func TestSmallQueriesPassLargeOnesWithoutALength(t *testing.T) {
	const perShare = 16
	for _, c := range []struct {
		waiting  int
		declared bool
	}{{perShare + perShare/2, false}, {4 * perShare, true}} {
		synctest.Test(t, func(t *testing.T) {
			f := setup(t, Config{Memory: newBudget(t, perShare*largeBody), MaxLargeBodies: 1})
			var clients sync.WaitGroup
			defer clients.Wait()
			large := paddedQuery(2 * largeBody)
			stalled, sender := io.Pipe()
			defer sender.Close()
			clients.Go(func() { record(f.router, "POST", "/query", io.MultiReader(strings.NewReader(large), stalled)) })
			for range c.waiting {
				synctest.Wait()
				clients.Go(func() { record(f.router, "POST", "/query", io.MultiReader(strings.NewReader(large))) })
			}
			synctest.Wait()
			var small io.Reader = strings.NewReader(paddedQuery(200_000))
			if !c.declared {
				small = io.MultiReader(small)
			}
			began := time.Now()
			if code := record(f.router, "POST", "/query", small).Code; code != bodyWasRead || time.Since(began) > 0 {
				t.Errorf("%+v: status %d after %v", c, code, time.Since(began))
			}
		})
	}
}

// pacedReader delivers 8 MiB a second.
type pacedReader struct{ io.Reader }

func (r pacedReader) Read(p []byte) (int, error) {
	time.Sleep(2 * time.Millisecond)
	return r.Reader.Read(p[:min(len(p), 16<<10)])
}

// The clients that declare a length keep the memory of their kind full for longer than a query may wait.
func TestQueryWithoutALengthKeepsItsTurn(t *testing.T) {
	for length, declaring := range map[int]int{200_000: 24, 600_000: 8} {
		synctest.Test(t, func(t *testing.T) {
			f := setup(t, Config{Memory: newBudget(t, 16*largeBody)})
			query := paddedQuery(length)
			end := time.Now().Add(2 * f.router.cfg.QueueTimeout)
			var clients sync.WaitGroup
			defer clients.Wait()
			for range declaring {
				time.Sleep(3100 * time.Microsecond)
				clients.Go(func() {
					for time.Now().Before(end) {
						req := httptest.NewRequest("POST", "/query", pacedReader{strings.NewReader(query)})
						req.ContentLength = int64(length)
						req.Header.Set("Content-Type", "application/json")
						w := httptest.NewRecorder()
						f.router.Handler().ServeHTTP(w, req)
						if w.Code != bodyWasRead {
							t.Errorf("%d declared bytes: status %d", length, w.Code)
							return
						}
					}
				})
			}
			if code := record(f.router, "POST", "/query", pacedReader{strings.NewReader(query)}).Code; code != bodyWasRead {
				t.Errorf("%d bytes: status %d", length, code)
			}
		})
	}
}

// pausedReader lets other uploads advance between its chunks.
type pausedReader struct{ io.Reader }

func (r pausedReader) Read(p []byte) (int, error) {
	time.Sleep(100 * time.Microsecond)
	return r.Reader.Read(p)
}

// The bodies exceed the places and the share of each kind. Those without a length pass through several kinds.
func TestRandomUploadsNeverBlockEachOther(t *testing.T) {
	_, address, _ := run(t, Config{Memory: newBudget(t, 6<<20), MaxLargeBodies: 8, QueueTimeout: deadline})
	transport := &http.Transport{DisableKeepAlives: true}
	for seed := range testtier.Long.Size(1, 20) {
		random := rand.New(rand.NewPCG(uint64(seed), 1))
		var clients sync.WaitGroup
		for range 48 {
			length := freeBytes + random.IntN(largeBody<<random.IntN(4))
			req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+address+"/query", pausedReader{strings.NewReader(paddedQuery(length))})
			req.Header.Set("Content-Type", "application/json")
			if random.IntN(2) == 0 {
				req.ContentLength = int64(length)
			}
			clients.Go(func() {
				res, err := transport.RoundTrip(req)
				if err != nil {
					t.Errorf("seed %d: %v", seed, err)
					return
				}
				res.Body.Close()
				if res.StatusCode != bodyWasRead {
					t.Errorf("seed %d: status %d for %d bytes, of which %d were declared", seed, res.StatusCode, length, req.ContentLength)
				}
			})
		}
		clients.Wait()
	}
}
