package stream

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// poolWorld has a mock master, which is the worker w1 of the model m. It answers on the default port of its host.
type poolWorld struct {
	*world
	master *mockpool.Master
	lists  stallingLists
	hosts  mockHosts
	socket *mockEngine
	query  func(Prompt)
}

// mockHosts is an HTTP transport that reaches only the mocks that a test has stored, by host and port.
type mockHosts struct{ sync.Map }

func (h *mockHosts) RoundTrip(r *http.Request) (*http.Response, error) {
	if server, ok := h.Load(r.URL.Host); ok {
		return server.(http.RoundTripper).RoundTrip(r)
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

func (h *mockHosts) dial(_ context.Context, _, address string) (net.Conn, error) {
	master, ok := h.Load(address)
	if !ok {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	client, server := net.Pipe()
	go master.(*mockpool.Master).ServeRPC(server)
	return client, nil
}

const (
	masterHost = "master:9003"
	masterRPC  = "master:50051"
)

func runPool(t *testing.T, test func(w *poolWorld)) {
	t.Helper()
	runPoolIn(t, run, test)
}

// runPoolIn takes the function that makes the world.
func runPoolIn(t *testing.T, run func(*testing.T, []option, func(*world)), test func(w *poolWorld)) {
	t.Helper()
	p := &poolWorld{master: &mockpool.Master{}}
	p.lists.RoundTripper = p.master
	p.hosts.Store(masterHost, &p.lists)
	p.hosts.Store(masterRPC, p.master)
	run(t, []option{func(c *Config, _ *Deps) {
		c.PoolTransport = &p.hosts
		c.PoolPort = MooncakePort
		c.PoolDial = p.hosts.dial
	}}, func(w *world) {
		withHealer(w, func(w *world, query func(Prompt)) {
			p.world = w
			p.query = query
			p.socket = w.engine("master", false)
			p.master.Publish = func(seq uint64, payload []byte) { p.socket.send(seq, payload) }
			test(p)
		})
	})
}

// addEngine registers an engine of the model m, which reports the path of its weights and holds some prompts.
func (w *poolWorld) addEngine(worker, modelPath string, paths ...string) *mockEngine {
	e := w.engine(worker, false)
	w.registerAs(catalog.Registration{Worker: worker, Endpoint: e.endpoint, ModelPath: modelPath})
	for _, path := range paths {
		e.publish(batch(deviceStore(path)))
	}
	return e
}

// amend changes fields of the pool's registration in place.
func (w *poolWorld) amend(change func(r *catalog.Registration)) {
	w.t.Helper()
	err := w.commit(func(at uint64) error {
		worker, _ := w.catalog.View().Worker("w1")
		r := worker.Ranks[0].Registration
		change(&r)
		_, err := w.catalog.Amend(at, r)
		return err
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.wait(3 * time.Second)
}

// wantSettled checks the pool's doubts once the master and the engines have been read again.
func (w *poolWorld) wantSettled(when string, want catalog.Doubts) {
	w.t.Helper()
	w.wait(grace)
	if got := w.doubts(); got != want {
		w.t.Errorf("%s: doubts %q, want %q", when, got, want)
	}
}

// grace is longer than any doubt or warning of a pool takes to begin or to end.
const grace = 15 * time.Second

func (w *poolWorld) registerPool(r catalog.Registration) {
	r.Worker = "w1"
	r.Endpoint = w.socket.endpoint
	r.EngineType = catalog.PoolType
	w.registerAs(r)
	w.settle()
}

func vllmWriter(model string, ranks int) mockpool.Writer {
	return mockpool.Writer{Model: model, Ranks: ranks, BlockSize: testBlock}
}

func sglangWriter(model string, ranks int) mockpool.Writer {
	return mockpool.Writer{Model: model, Ranks: ranks, BlockSize: testBlock, SGLang: true}
}

// wantPooled queries a path, and then checks the pool's score.
func (w *poolWorld) wantPooled(what, path string, want int) {
	w.t.Helper()
	w.query(Prompt{Tokens: tokens(path)})
	equal(w.t, what+": score of "+path, w.tier(path, indexer.Host), want)
}

// resolve queries paths, so that their hashes are known.
func (w *poolWorld) resolve(paths ...string) {
	for _, path := range paths {
		w.query(Prompt{Tokens: tokens(path)})
	}
}

// wantWarning checks that the pool has one warning, which contains text, or none if text is "".
func (w *poolWorld) wantWarning(text string) {
	w.t.Helper()
	got := w.source("w1").Ranks[0].Warnings
	if text == "" && len(got) > 0 || text != "" && (len(got) != 1 || !strings.Contains(got[0], text)) {
		w.t.Errorf("warnings %q, want %q", got, text)
	}
}

// deviceStore is the event of an engine that has computed a path, with vLLM's default hashes.
func deviceStore(path string) encode.Event {
	ev := store("", path)
	ev.Hashes = enginehash.AppendPickled(nil, enginehash.DefaultSeed, "", tokens(path), testBlock)
	return ev
}

func withRank(keys []string, rank string) []string {
	return slices.DeleteFunc(keys, func(key string) bool { return !strings.Contains(key, "@tp_rank:"+rank) })
}

func TestPoolIgnoresAnotherModel(t *testing.T) {
	ours, theirs := vllmWriter("m", 1), vllmWriter("other", 1)
	for name, introduce := range map[string]func(w *poolWorld){
		"this model has stored something": func(w *poolWorld) {
			w.registerPool(catalog.Registration{})
			w.master.Put(ours.Keys(tokens("x"))...)
		},
		"the other is registered": func(w *poolWorld) {
			w.registerPool(catalog.Registration{})
			w.model = "org/other"
			w.registerAs(catalog.Registration{Worker: "w2", Endpoint: "tcp://elsewhere:1"})
			w.model = "m"
			w.settle()
		},
		"the engines hold none of its blocks": func(w *poolWorld) {
			w.register("w2", w.engine("e2", false))
			w.registerPool(catalog.Registration{})
		},
		"the name is registered": func(w *poolWorld) { w.registerPool(catalog.Registration{PoolModel: "m"}) },
	} {
		t.Run(name, func(t *testing.T) {
			runPool(t, func(w *poolWorld) {
				introduce(w)
				w.master.Put(theirs.Keys(tokens("abcd"))...)
				w.wantPooled("theirs", "abcd", 0)
				w.master.Put(ours.Keys(tokens("ab"))...)
				w.wantPooled("both", "abcd", 2)
				w.master.Remove(theirs.Keys(tokens("abcd"))...)
				w.wantPooled("theirs removed", "abcd", 2)
				w.wantWarning("")
			})
		})
	}
}

func TestPoolNeedsEveryRank(t *testing.T) {
	two := vllmWriter("m", 2)
	for name, c := range map[string]struct {
		parts         uint32
		first, second string
		earlier       bool // both ranks have stored another prompt
	}{
		"registered":   {parts: 2, first: "0", second: "1"},
		"seen earlier": {first: "0", second: "1", earlier: true},
		"implied":      {first: "1", second: "0"},
	} {
		t.Run(name, func(t *testing.T) {
			runPool(t, func(w *poolWorld) {
				w.registerPool(catalog.Registration{PoolParts: c.parts})
				if c.earlier {
					w.master.Put(two.Keys(tokens("x"))...)
				}
				w.master.Put(withRank(two.Keys(tokens("abcd")), c.first)...)
				w.wantPooled("one rank", "abcd", 0)
				w.wait(time.Minute)
				w.wantWarning("every part")
				w.master.Put(withRank(two.Keys(tokens("abcd")), c.second)...)
				w.settle()
				equal(t, "both, without another query", w.tier("abcd", indexer.Host), 4)
				w.wantWarning("")
				w.master.Remove(two.Blocks(tokens("abcd"))[2][1])
				equal(t, "a part is evicted", w.tier("abcd", indexer.Host), 2)
			})
		})
	}
	t.Run("a further rank disproves claims", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			w.registerPool(catalog.Registration{})
			w.master.Put(withRank(two.Keys(tokens("abcd")), "0")...)
			w.wantPooled("as for one rank", "abcd", 4)
			w.master.Put(withRank(two.Keys(tokens("a")), "1")...)
			equal(t, "at once", w.tier("abcd", indexer.Host), 1)
		})
	})
}

// No further query shows the prompts that continue below the block.
func TestBlocksBelowAMissingOneAreResolved(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("m", 1)
		missing := writer.Blocks(tokens("ss"))[1]
		w.registerPool(reloaded)
		for _, path := range []string{"ssPP", "ssQQ"} {
			w.master.Put(slices.DeleteFunc(writer.Keys(tokens(path)), func(key string) bool { return key == missing[0] })...)
			w.wantPooled("without the block", path, 1)
			equal(t, "down to the slowest tier", w.tier(path, indexer.External), 1)
		}
		w.wantSettled("without the block", 0)
		w.master.Put(missing...)
		w.wait(50 * time.Millisecond)
		equal(t, "the first prompt", w.tier("ssPP", indexer.Host), 4)
		equal(t, "the second prompt", w.tier("ssQQ", indexer.Host), 4)
	})
}

// SGLang stores an answer's blocks, which no query has had.
func TestAnswersAreResolvedWithoutADoubt(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		d := &deployment{writer: sglangWriter("m", 1)}
		e := w.addEngine("w2", "")
		w.addEngine("w3", "")
		w.registerPool(catalog.Registration{PoolURL: reloaded.PoolURL, PoolModel: "m"})
		w.wantSettled("idle", 0)
		for _, path := range []string{"ab", "abcd", "abcdef", "xy"} {
			d.publish(e, path)
			w.put(d.writer, path)
			for range 5 {
				w.wait(50 * time.Millisecond)
				equal(t, "doubts after "+path, w.doubts(), 0)
			}
			equal(t, "score of "+path, w.tier(path, indexer.Host), len(path))
		}
		w.put(d.writer, "q")
		w.wantDoubts("a block that no engine holds", catalog.DoubtPoolUnresolved)
	})
}

func TestPoolIsNotDoubtedAfterAClientHasBrokenMostBlocks(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := sglangWriter("m", 2)
		w.registerPool(reloaded)
		w.put(writer, "abcde")
		w.wantPooled("stored", "abcde", 5)
		for part, block := range writer.Blocks(tokens("abcde"))[1:] {
			w.master.PutIn("second", block[part])
		}
		w.wait(2 * checkEvery)
		w.master.Unmount("second")
		w.wantSettled("afterwards", 0)
		w.wantPooled("afterwards", "abcde", 1)
	})
}

func TestPoolReadsSGLangsKeys(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := sglangWriter("tag_m", 2)
		w.registerPool(catalog.Registration{})
		w.master.Put("tag_m_sglang_mooncake_store_warmup_key1d79f6eedf204128a8f4a00db45e9054")
		w.master.Put(writer.Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		w.master.Remove(writer.Blocks(tokens("abcd"))[3][3])
		w.wantPooled("without the last rank's values", "abcd", 3)
		w.wantWarning("")
	})
}

func TestPoolWarnsOfUnknownKeys(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(catalog.Registration{})
		key := strings.Replace(vllmWriter("m", 1).Keys(tokens("a"))[0], "@group:0", "@group:0@expert:1", 1)
		w.master.Put(key)
		w.wantPooled("unknown", "a", 0)
		w.wantWarning("1 objects are not credited")
		equal(t, "rejected", w.rank("w1", 0).Counters.Events[1][Rejected], 1)
		w.master.Remove(key)
		w.wantWarning("")
		w.master.Put(key)
		w.wantSettled("an unknown key", catalog.DoubtPoolKeys)
		w.master.Evict(key)
		w.wantSettled("evicted", 0)
		w.wantWarning("")
	})
}

func TestWrongPoolModelIsReportedAfterAClear(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(catalog.Registration{PoolModel: "typo"})
		for range 2 {
			w.master.Put(vllmWriter("m", 1).Keys(tokens("a"))...)
			w.wait(grace)
			w.wantWarning("--pool-model m")
			w.socket.disconnect()
			w.master.FailOver()
			w.socket.connect()
			w.master.Put("sglang_mooncake_store_warmup_key")
			w.wait(time.Minute)
		}
	})
}

// Release 1.0 took an event's backend_id as the sign of a pool, because its command line had no type.
func TestPoolWithoutAType(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.register("w1", w.socket)
		w.master.Put(vllmWriter("m", 1).Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		w.wantSettled("no address is tried", catalog.DoubtPoolUnlisted|catalog.DoubtMissedStores)
		w.wantWarning("--pool-url")
	})
}

func TestPoolTiers(t *testing.T) {
	t.Run("registered parts", func(t *testing.T) { testPoolTiers(t, 2) })
	t.Run("defaults", func(t *testing.T) { testPoolTiers(t, 0) })
}

func testPoolTiers(t *testing.T, parts uint32) {
	runPool(t, func(w *poolWorld) {
		w.hosts.Delete(masterHost)
		w.registerPool(catalog.Registration{PoolParts: parts})
		keys := vllmWriter("m", 2).Keys(tokens("a"))
		for _, step := range []struct {
			event, medium string
			keys          []string
			cpu, disk     int
		}{
			{"stored", "cpu", keys, 1, 1},
			{"stored", "disk", keys[:1], 1, 1},
			{"removed", "cpu", keys[:1], 0, 1},
			{"stored", "cpu", keys[:1], 1, 1},
			{"removed", "cpu", keys, 0, 0},
		} {
			w.socket.publish(mockpool.Batch(step.event, step.medium, step.keys...))
			w.wantPooled(step.event+" in "+step.medium, "a", step.cpu)
			if parts == 0 && step.disk == 0 { // the second rank has no object left
				equal(t, "doubt", w.doubts()&catalog.DoubtPoolAmbiguous, catalog.DoubtPoolAmbiguous)
				continue
			}
			equal(t, "down to disk", w.tier("a", indexer.Disk), step.disk)
		}
	})
}

// vLLM's connector announces each block that it writes to the pool as the engine's own, and never its eviction.
func TestEngineIsNotCreditedWithPooledBlocks(t *testing.T) {
	for _, c := range []struct {
		pool, medium string
		group        int64
		want         int
	}{
		{"pool", "cpu", 0, 0},
		{"pool", "CPU", 0, 1},  // vLLM's own offloading
		{"pool", "cpu", -1, 1}, // LMCache
		{catalog.NoPool, "cpu", 0, 0},
		{"", "cpu", 0, 0},
	} {
		runPool(t, func(w *poolWorld) {
			e := w.engine("e1", false)
			w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, Pool: c.pool})
			w.settle()
			device := store("", "a")
			device.Group = c.group
			host := device
			host.Medium = c.medium
			e.publish(batch(device, host))
			what := fmt.Sprintf("%+v", c)
			equal(t, what+": device", w.tier("a", indexer.Device), 1)
			evicted := remove("a")
			evicted.Group = c.group
			e.publish(batch(evicted))
			equal(t, what+": host", w.tier("a", indexer.Host), c.want)
			w.wait(5 * time.Second)
			w.wantWarning("")
			equal(t, what+": skipped", w.rank("w1", 0).Counters.Skipped[event.SkipNotLocal], uint64(1-c.want))
		})
	}
}
