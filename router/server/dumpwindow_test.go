package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

const slowRanks = 20

// slowDumps has slowRanks workers, named after their slots. Reading one takes the longer, the earlier it is dumped.
type slowDumps struct {
	*fakeCluster
	blocks int                      // in each of a rank's two extents
	fault  func(indexer.Slot) error // ends each read

	reads   sync.Mutex
	reading int
	atOnce  []int // the value of reading after each start
}

// setupSlowDumps registers ranks that report held blocks.
func setupSlowDumps(t *testing.T, cfg Config, held uint64) (*fixture, *slowDumps) {
	f := setup(t, cfg)
	c := &slowDumps{fakeCluster: f.fake, blocks: 1, fault: func(indexer.Slot) error { return nil }}
	f.router.cluster = c
	for i := range slowRanks {
		f.register(strconv.Itoa(i), 0)
		f.fake.stream(strconv.Itoa(i), 0).Held[indexer.Host] = held
	}
	return f, c
}

func (c *slowDumps) count(n int) {
	c.reads.Lock()
	defer c.reads.Unlock()
	c.reading += n
	if n > 0 {
		c.atOnce = append(c.atOnce, c.reading)
	}
}

func (c *slowDumps) DumpSlot(ctx context.Context, _ indexer.GroupID, slot indexer.Slot, _ uint64, visit func(indexer.Extent) error) error {
	c.count(1)
	defer c.count(-1)
	select {
	case <-time.After(time.Second - time.Duration(slot)):
	case <-ctx.Done():
		time.Sleep(time.Millisecond)
		return ctx.Err()
	}
	hashes := slices.Repeat([]uint64{uint64(slot)}, c.blocks)
	x := indexer.Extent{Tiers: indexer.Device.Mask(), Locals: hashes, Engines: hashes}
	x.Parent.Root = true
	return errors.Join(visit(x), visit(x), c.fault(slot))
}

func TestDumpReadsAheadWithinItsMemory(t *testing.T) {
	const megabyte = 1 << 20 / dumpedBlockBytes // in blocks
	for name, c := range map[string]struct {
		share  int64
		held   uint64
		change func(*fakeCluster)
		atOnce int
	}{
		"small ranks":    {share: 1 << 30, held: 10, atOnce: 8},
		"empty ranks":    {share: 1 << 30, atOnce: 8},
		"medium ranks":   {share: 1 << 30, held: 2 * megabyte, atOnce: 3},
		"large ranks":    {share: 1 << 30, held: 5 * megabyte, atOnce: 1},
		"a small budget": {share: 1 << 20, held: megabyte, atOnce: 1},
		"a silent node":  {share: 1 << 30, held: 10, atOnce: 1, change: func(f *fakeCluster) { delete(f.streams, streamKey{"3", 0}) }},
		"a failover":     {share: 1 << 30, atOnce: 1, change: func(f *fakeCluster) { f.stream("3", 0).State = StreamPending }},
	} {
		synctest.Test(t, func(t *testing.T) {
			budget := newBudget(t, c.share)
			f, slow := setupSlowDumps(t, Config{Memory: budget}, c.held)
			if c.change != nil {
				c.change(f.fake)
			}
			slow.fault = func(indexer.Slot) error {
				if got, want := budget.used.Load(), 2*dumpChunk+int64(c.atOnce)*int64(c.held)*dumpedBlockBytes; got != want {
					return fmt.Errorf("%d bytes are reserved, want %d", got, want)
				}
				return nil
			}
			body := f.get("/dump?format=ndjson").body
			lines := strings.Split(strings.TrimSpace(body), "\n")
			if len(lines) != 2*slowRanks || slices.Max(slow.atOnce) != c.atOnce {
				t.Fatalf("%s: %d ranks at once, want %d: %.200s", name, slow.atOnce, c.atOnce, lines[len(lines)-1])
			}
			for i, w := range f.fake.View().Workers() {
				for event, line := range lines[2*i : 2*i+2] {
					want := fmt.Sprintf(`"worker_id":%s,"storage_tier":"device","event":{"event_id":%d,`, w.Name, event)
					if !strings.Contains(line, want) || !strings.Contains(line, `"block_hash":`+w.Name+",") {
						t.Errorf("%s: got %s, want %s", name, line, want)
					}
				}
			}
		})
	}
}

func TestDumpStopsReadingAheadWhenRanksHaveGrown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, slow := setupSlowDumps(t, Config{Memory: newBudget(t, 1<<20)}, 10)
		slow.blocks = 2000 // 160 kB for a rank
		f.get("/dump")
		if len(slow.atOnce) != slowRanks || slices.Max(slow.atOnce[maxDumpedRanks:]) != 1 {
			t.Errorf("%d ranks at once", slow.atOnce)
		}
	})
}

func TestDumpsShareTheReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, slow := setupSlowDumps(t, Config{}, 10)
		var dumps sync.WaitGroup
		for range 4 {
			dumps.Go(func() { f.get("/dump") })
		}
		time.Sleep(3500 * time.Millisecond) // the first dump has begun alone
		synctest.Wait()
		slow.reads.Lock()
		reading := slow.reading
		slow.reads.Unlock()
		if dumps.Wait(); reading != maxDumpedRanks {
			t.Errorf("four dumps read %d ranks at once", reading)
		}
	})
}

func TestFailedReadEndsTheDumpOfItsGroup(t *testing.T) {
	for text, fail := range map[string]func() error{
		"no owner":       func() error { return errors.New("no owner") },
		"internal error": func() error { panic("a bug") },
	} {
		synctest.Test(t, func(t *testing.T) {
			f, slow := setupSlowDumps(t, Config{}, 10)
			slow.fault = func(slot indexer.Slot) error {
				if slot == 1 {
					return fail()
				}
				return nil
			}
			group := decode(t, f.get("/dump").body).(map[string]any)["m:default"].(map[string]any)
			if events := len(group["events"].([]any)); group["error"] != text || events != 4 || slow.reading != 0 {
				t.Errorf("error %q after %d events; %d reads continue", group["error"], events, slow.reading)
			}
		})
	}
}

func TestDumpEndsItsReadsWithTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, slow := setupSlowDumps(t, Config{}, 10)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		defer func() {
			if cause := recover(); cause != http.ErrAbortHandler || slow.reading != 0 || len(slow.atOnce) != maxDumpedRanks {
				t.Errorf("ended with %v; %d of %d reads continue", cause, slow.reading, len(slow.atOnce))
			}
		}()
		f.router.Handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, "GET", "/dump", nil))
	})
}
