package ingest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockpool"
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
	"github.com/kvcluster/kvcluster/transport/engine/enginehash"
)

// poolWorld has a mock master, which is the worker w1 of the model m.
type poolWorld struct {
	*world
	master *mockpool.Master
	lists  stallingLists
	socket *mockEngine
	query  func(Prompt)
}

func runPool(t *testing.T, test func(w *poolWorld)) {
	t.Helper()
	p := &poolWorld{master: &mockpool.Master{}}
	runHealing(t, []option{func(c *Config, d *Deps) {
		p.lists.RoundTripper = p.master
		c.PoolTransport = &p.lists
		d.SetStanding = func(instance string, rank uint32, incarnation, _ uint64, s catalog.Standing, done func(error)) {
			p.command(func(at uint64) error { return p.catalog.SetStanding(at, instance, rank, incarnation, s) }, done)
		}
	}}, func(w *world, query func(Prompt)) {
		p.world = w
		p.query = query
		p.socket = w.engine("master", false)
		p.master.Publish = func(seq uint64, payload []byte) { p.socket.send(seq, payload) }
		test(p)
	})
}

func (w *poolWorld) registerPool(r catalog.Registration) {
	r.Instance = "w1"
	r.Endpoint = w.socket.endpoint
	r.EngineType = catalog.PoolType
	w.registerAs(r)
	w.settle()
}

func vllmWriter(model string, ranks int) mockpool.Writer {
	return mockpool.Writer{Model: model, Ranks: ranks, BlockSize: testBlock}
}

// wantPooled queries a path, and then checks the pool's score.
func (w *poolWorld) wantPooled(what, path string, want int) {
	w.t.Helper()
	w.query(Prompt{Tokens: tokens(path)})
	equal(w.t, what+": score of "+path, w.tier(path, indexer.Host), want)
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
			w.registerAs(catalog.Registration{Instance: "w2", Endpoint: "tcp://elsewhere:1"})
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

// As in release 1.0, the served name need not be the one in the keys.
func TestPoolLearnsTheModelsName(t *testing.T) {
	ours, theirs := vllmWriter("Llama-3-8B", 1), vllmWriter("Qwen3", 1)
	t.Run("alone", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			w.registerPool(catalog.Registration{})
			w.master.Put(ours.Keys(tokens("abcd"))...)
			w.wantPooled("the only name", "abcd", 4)
			w.master.Put(theirs.Keys(tokens("xy"))...)
			w.wantPooled("two names", "abcd", 0)
			w.wait(time.Minute)
			w.wantWarning("pool_model")
			w.master.Remove(theirs.Keys(tokens("xy"))...)
			w.wait(2 * time.Minute)
			w.wantPooled("the other has left", "abcd", 4)
			w.wantWarning("")
		})
	})
	t.Run("from its engines", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			e := w.engine("e2", false)
			w.register("w2", e)
			w.registerPool(catalog.Registration{})
			w.master.Put(theirs.Keys(tokens("xy"))...)
			w.wait(5 * time.Minute)
			e.publish(batch(deviceStore("abcd")))
			w.master.Put(ours.Keys(tokens("abcd"))...)
			w.wait(2 * time.Second)
			equal(t, "without a query", w.tier("abcd", indexer.Host), 4)
			w.wantPooled("theirs", "xy", 0)
			w.wantWarning("")
		})
	})
	t.Run("engines that are registered later check a guess", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			w.registerPool(catalog.Registration{})
			w.master.Put(theirs.Keys(tokens("xy"))...)
			w.wantPooled("guessed", "xy", 2)
			w.register("w2", w.engine("e2", false))
			w.wait(time.Second)
			w.wantPooled("with an engine", "xy", 0)
		})
	})
	t.Run("a second name is checked too", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			e := w.engine("e2", false)
			w.register("w2", e)
			w.registerPool(catalog.Registration{})
			e.publish(batch(deviceStore("abcd")))
			w.master.Put(theirs.Keys(tokens("abcd"))...)
			w.wait(5 * time.Minute)
			w.wantPooled("guessed from a common prompt", "abcd", 4)
			w.master.Put(ours.Keys(tokens("ab"))...)
			w.wait(3 * time.Second)
			w.wantPooled("two names", "abcd", 0)
		})
	})
	t.Run("a wrong guess ends", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			w.registerPool(catalog.Registration{})
			w.master.Put(theirs.Keys(tokens("xy"))...)
			w.wantPooled("guessed", "xy", 2)
			w.master.Put(vllmWriter("m", 1).Keys(tokens("a"))...)
			equal(t, "at once", w.tier("xy", indexer.Host), 0)
		})
	})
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

func TestPoolReadsSGLangsKeys(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := mockpool.Writer{Model: "tag_m", Ranks: 2, BlockSize: testBlock, SGLang: true}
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
		w.wait(diagnose.ReportedFor + 5*time.Second)
		w.wantWarning("")
	})
}

func TestWrongPoolModelIsReportedAfterAClear(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(catalog.Registration{PoolModel: "typo"})
		for range 2 {
			w.master.Put(vllmWriter("m", 1).Keys(tokens("a"))...)
			w.wait(5 * time.Second)
			w.wantWarning("only other models")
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
		w.master.Put(vllmWriter("served-as-m", 1).Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
	})
}

func TestPoolTiers(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(catalog.Registration{})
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
			equal(t, "down to disk", w.tier("a", indexer.Disk), step.disk)
		}
	})
}

// vLLM's connector announces each block that it writes to the pool as the engine's own, and never its eviction.
func TestEngineThatNamesItsPoolIsNotCreditedWithPooledBlocks(t *testing.T) {
	for _, c := range []struct {
		pool, medium string
		group        int64
		want         int
	}{
		{"pool", "cpu", 0, 0},
		{"pool", "CPU", 0, 1},  // vLLM's own offloading
		{"pool", "cpu", -1, 1}, // LMCache
		{catalog.NoPool, "cpu", 0, 1},
		{"", "cpu", 0, 1},
	} {
		runPool(t, func(w *poolWorld) {
			e := w.engine("e1", false)
			w.registerAs(catalog.Registration{Instance: "w1", Endpoint: e.endpoint, Pool: c.pool})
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
			equal(t, what+": skipped", w.rank("w1", 0).Counters.Skipped[engine.SkipNotLocal], uint64(1-c.want))
		})
	}
}
