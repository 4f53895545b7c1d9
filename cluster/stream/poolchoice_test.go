package stream

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func (w *poolWorld) put(writer mockpool.Writer, paths ...string) {
	for _, path := range paths {
		w.master.Put(writer.Keys(tokens(path))...)
	}
}

func (w *poolWorld) removeAll(writer mockpool.Writer, paths ...string) {
	for _, path := range paths {
		w.master.Remove(writer.Keys(tokens(path))...)
	}
}

func inTenant(tenant string, writer mockpool.Writer) mockpool.Writer {
	writer.Tenant = tenant
	return writer
}

// asModel runs changes of the catalog for another model.
func (w *poolWorld) asModel(model string, change func()) {
	w.model = model
	change()
	w.model = "m"
}

func (w *poolWorld) addOtherModel(model string) {
	w.asModel(model, func() { w.registerAs(catalog.Registration{Worker: "other", Endpoint: "tcp://elsewhere:1"}) })
}

func TestPoolWithoutAFittingNameGivesNoCredit(t *testing.T) {
	for name, remedy := range map[string]func(w *poolWorld){
		"the printed flag":   func(w *poolWorld) { w.amend(func(r *catalog.Registration) { r.PoolModel = "Llama-3-8B" }) },
		"an engine's report": func(w *poolWorld) { w.addEngine("w3", "meta-llama/Llama-3-8B") },
	} {
		t.Run(name, func(t *testing.T) {
			runPool(t, func(w *poolWorld) {
				w.addEngine("w2", "", "abcd")
				w.registerPool(catalog.Registration{})
				w.put(vllmWriter("Gemma", 1), "xy")
				w.put(vllmWriter("Llama-3-8B", 1), "abcd")
				w.wantPooled("no name fits", "abcd", 0)
				w.wantSettled("no name fits", catalog.DoubtPoolName)
				w.wantWarning("with --pool-model Llama-3-8B or --pool-model Gemma")
				remedy(w)
				w.wantSettled("afterwards", 0)
				w.wantPooled("afterwards", "abcd", 4)
				w.wantPooled("the other name", "xy", 0)
				w.wantWarning("")
			})
		})
	}
}

// The weights move from /models/m to /models/m-v2, and keep their served name.
func TestPoolCountsNewWeightsUnderTheServedName(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.addEngine("w2", "/models/m", "xy")
		w.registerPool(catalog.Registration{})
		w.put(vllmWriter("m", 1), "xy")
		w.wantPooled("the old weights", "xy", 2)
		w.unregister("w2", nil)
		w.addEngine("w3", "/models/m-v2", "abcd")
		w.put(vllmWriter("m-v2", 1), "abcd")
		w.wantSettled("beside the old objects", 0)
		w.wantPooled("the new weights", "abcd", 4)
		w.wantPooled("the old weights", "xy", 0)
		w.removeAll(vllmWriter("m", 1), "xy")
		w.wantSettled("alone", 0)
		w.wantPooled("alone", "abcd", 4)
	})
}

// Without that report the old name keeps counting, but the engine's blocks show that it may be wrong.
func TestPoolDoubtsANameThatLacksTheEnginesBlocks(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.addEngine("w2", "", "abcd")
		w.registerPool(catalog.Registration{})
		w.put(vllmWriter("m", 1), "xy")
		w.put(vllmWriter("m-v2", 1), "abcd")
		w.resolve("xy")
		w.wantSettled("two names", catalog.DoubtPoolAmbiguous)
		w.wantWarning("with --pool-model m-v2 or --pool-model m")
	})
}

// m is served from /models/Llama-3-8B. For a moment, an engine is registered that serves those weights by their own name.
func TestPoolOutlivesAnotherRegistration(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("Llama-3-8B", 1)
		w.addEngine("w2", "/models/Llama-3-8B")
		w.registerPool(catalog.Registration{})
		w.put(writer, "xy")
		w.wantPooled("before", "xy", 2)
		w.addOtherModel("meta-llama/Llama-3-8B")
		w.wait(5 * time.Second)
		equal(t, "meanwhile", w.tier("xy", indexer.Host), 2)
		w.asModel("meta-llama/Llama-3-8B", func() { w.unregister("other", nil) })
		w.put(writer, "abcd")
		w.wantPooled("afterwards", "abcd", 4)
	})
}

// Another model's objects are not kept, so the list must supply them once their name fits.
func TestPoolIsReloadedWhenANameBeginsToFit(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(catalog.Registration{})
		w.addOtherModel("Llama-3-8B")
		w.settle()
		w.put(vllmWriter("Llama-3-8B", 1), "abcd")
		w.wantSettled("only another model's", 0)
		equal(t, "bytes", w.m.pools.Used(), 0)
		w.addEngine("w2", "/models/Llama-3-8B", "ab")
		w.wantSettled("the engine holds only half of them", catalog.DoubtPoolUnresolved)
		w.wantPooled("reloaded", "abcd", 4)
		w.wantSettled("reloaded", 0)
	})
}

// An engine with two ranks stores one block beside a fleet with one rank.
func TestPoolOutlivesATrialWithMoreRanks(t *testing.T) {
	for _, hasEngine := range []bool{false, true} {
		runPool(t, func(w *poolWorld) {
			if hasEngine {
				w.addEngine("w2", "", "xy")
			}
			w.registerPool(catalog.Registration{})
			w.put(vllmWriter("m", 1), "xy", "old")
			w.wantPooled("before", "old", 3)
			w.wait(5 * time.Second)
			w.put(vllmWriter("m", 2), "q")
			w.resolve("xy", "q")
			if hasEngine {
				w.wantSettled("during the trial", catalog.DoubtPoolAmbiguous)
				equal(t, "during the trial", w.tier("old", indexer.Host), 3)
			} else {
				w.wantSettled("during the trial", catalog.DoubtPoolKeys)
			}
			w.removeAll(vllmWriter("m", 2), "q")
			w.put(vllmWriter("m", 1), "abcd")
			w.wantPooled("afterwards", "abcd", 4)
			w.wantSettled("afterwards", 0)
		})
	}
}

func TestAnotherTenantChangesNoScore(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		other := inTenant("fp8", vllmWriter("m", 1))
		w.addEngine("w2", "", "pppp", "qqqq")
		w.registerPool(reloaded)
		for _, step := range []struct {
			name   string
			do     func()
			doubts catalog.Doubts
		}{
			{"the default tenant's store", func() { w.put(vllmWriter("m", 1), "pppp") }, 0},
			{"the other's stores", func() { w.put(other, "pppp", "qqqq") }, catalog.DoubtPoolAmbiguous},
			{"its removals", func() { w.removeAll(other, "pppp", "qqqq") }, 0},
			{"its clear", func() { w.master.Clear("fp8") }, 0},
		} {
			step.do()
			equal(t, "standing after "+step.name, w.condition(), catalog.Current)
			w.wantPooled(step.name, "pppp", 4)
			w.wantSettled(step.name, step.doubts)
			equal(t, step.name+": score of pppp", w.tier("pppp", indexer.Host), 4)
			w.wantPooled(step.name, "qqqq", 0)
		}
		equal(t, "lists", w.master.Lists(), 1)
	})
}

func TestRegistrationSelectsOneTenant(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.addEngine("w2", "", "bb")
		w.registerPool(reloaded)
		w.put(inTenant("red", vllmWriter("m", 1)), "rr")
		w.wantPooled("the only tenant", "rr", 2)
		w.put(inTenant("blue", vllmWriter("m", 1)), "bb")
		w.wantSettled("two tenants", catalog.DoubtPoolAmbiguous)
		w.wantWarning("with --pool-model blue::m or --pool-model red::m")
		w.wantPooled("two tenants", "rr", 0)
		w.wantPooled("two tenants", "bb", 0)
		w.amend(func(r *catalog.Registration) { r.PoolModel = "blue::m" })
		w.put(vllmWriter("m", 1), "dd")
		w.wantSettled("registered", 0)
		for path, want := range map[string]int{"rr": 0, "bb": 2, "dd": 0} {
			w.wantPooled("registered", path, want)
		}
	})
}

func TestTenantIsExactAfterASilentLoss(t *testing.T) {
	for _, writer := range []mockpool.Writer{inTenant("chat", vllmWriter("m", 2)), inTenant("chat", sglangWriter("m", 2))} {
		runPool(t, func(w *poolWorld) {
			part := func(path string) string { return writer.Blocks(tokens(path))[len(path)-1][1] }
			w.registerPool(reloaded)
			w.put(writer, "ssPP", "ssQQ")
			w.master.PutIn("second", part("ssP"))
			w.resolve("ssPP", "ssQQ")
			for _, step := range []struct {
				name string
				do   func()
			}{
				{"stored", func() {}},
				{"an eviction", func() { w.master.Evict(part("ssQQ")) }},
				{"one for the quota", func() { w.master.EvictForQuota(part("ssPP")) }},
				{"a silent client", func() { w.master.Suspect("second", true) }},
				{"a store meanwhile", func() { w.master.Put(part("ssQQ")) }},
				{"its recovery", func() { w.master.Suspect("second", false) }},
				{"its silence", func() { w.master.Suspect("second", true) }},
				{"its removal", func() { w.master.Unmount("second") }},
				{"the next store", func() { w.master.Put(part("ssP")) }},
			} {
				step.do()
				w.wantSettled(step.name, 0)
				for _, path := range []string{"ssPP", "ssQQ"} {
					equal(t, step.name+": score of "+path, w.tier(path, indexer.Host), writer.Lookup(w.master, tokens(path)))
				}
			}
			w.master.Lose(func() { w.put(writer, "x") })
			w.wantSettled("a lost store", catalog.DoubtPoolUnlisted)
		})
	}
}

// Two masters share a host, and the other one has the default RPC port.
func TestAnotherMastersProbesAreNotBelieved(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := inTenant("chat", vllmWriter("m", 1))
		other := &mockpool.Master{Publish: func(uint64, []byte) {}}
		other.Put("1")
		w.hosts.Store(masterRPC, other)
		w.registerPool(reloaded)
		w.put(writer, "pppp")
		w.resolve("pppp")
		w.master.Evict(writer.Blocks(tokens("pppp"))[3]...)
		w.wantSettled("the other master", catalog.DoubtPoolUnlisted)
		w.wantWarning("knows no segment")
		equal(t, "the remainder", w.tier("ppp", indexer.Host), 3)
		w.hosts.Store(masterRPC, w.master)
		w.wait(refreshEvery)
		w.wantSettled("its own master", 0)
		equal(t, "the evicted block", w.tier("pppp", indexer.Host), 3)
	})
}

func TestWarmupObjectsPutNoTenantInDoubt(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		for _, rank := range []string{"first", "second"} {
			w.master.PutIn(rank, mockpool.InTenant("chat", mockpool.WarmupKey+rank))
		}
		w.registerPool(reloaded)
		w.wantSettled("idle", 0)
		w.put(inTenant("chat", sglangWriter("m", 2)), "abcd")
		w.wantPooled("stored", "abcd", 4)
		w.wantSettled("stored", 0)
	})
}

// Without the master's RPC port, nothing shows which of a tenant's objects are gone.
func TestTenantIsInDoubtAfterASilentLoss(t *testing.T) {
	writer := inTenant("chat", vllmWriter("m", 1))
	last := writer.Blocks(tokens("pppp"))[3]
	for name, lose := range map[string]func(w *poolWorld){
		"eviction":    func(w *poolWorld) { w.master.Evict(last...) },
		"dead client": func(w *poolWorld) { w.master.Unmount("second") },
	} {
		t.Run(name, func(t *testing.T) {
			runPool(t, func(w *poolWorld) {
				w.hosts.Delete(masterRPC)
				w.registerPool(reloaded)
				w.put(writer, "pppp")
				w.master.PutIn("second", last...)
				w.wantPooled("stored", "pppp", 4)
				w.wantSettled("stored", 0)
				lose(w)
				w.wantSettled("lost", catalog.DoubtPoolUnlisted)
				w.wantWarning(`tenant "chat"`)
				if name == "dead client" {
					equal(t, "before a store", w.tier("pppp", indexer.Host), 0)
					w.master.Put(writer.Blocks(tokens("pppq"))[3]...)
					w.wantPooled("after a store", "pppq", 4)
					equal(t, "the lost block", w.tier("pppp", indexer.Host), 3)
				}
				equal(t, "the remainder", w.tier("ppp", indexer.Host), 3)
				w.master.Clear("chat")
				w.wantSettled("cleared", 0)
				w.put(writer, "ppp")
				w.wantPooled("stored again", "pppp", 3)
			})
		})
	}
	t.Run("late start, and then the loss of everything", func(t *testing.T) {
		runPool(t, func(w *poolWorld) {
			w.put(writer, "pppp")
			w.registerPool(reloaded)
			w.wantSettled("late", catalog.DoubtPoolUnlisted)
			w.put(writer, "qq")
			w.wantPooled("stored later", "qq", 2)
			w.master.Unmount("first")
			w.wantSettled("the master reports no bytes", 0)
			w.wantPooled("gone", "qq", 0)
		})
	})
}

// The master hides a dead client's objects, and removes its segment 20 s later. Only then can engines store them again.
func TestTenantsBlocksCountAgainBelowAStore(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := inTenant("chat", vllmWriter("m", 2))
		w.hosts.Delete(masterRPC)
		w.registerPool(reloaded)
		w.put(writer, "ssPP", "ssQQ")
		lost := []string{writer.Blocks(tokens("ssPP"))[2][1], writer.Blocks(tokens("ssQQ"))[2][0]}
		w.master.PutIn("second", lost...)
		w.wantPooled("stored", "ssPP", 4)
		w.wantPooled("stored", "ssQQ", 4)
		w.wantSettled("stored", 0)

		w.master.Suspect("second", true)
		w.wantSettled("silent", catalog.DoubtPoolUnlisted)
		w.wantPooled("silent", "ssPP", 0)
		w.master.Put(writer.Blocks(tokens("ssPPP"))[4]...)
		w.wantPooled("a turn that cannot replace the object", "ssPPP", 0)
		equal(t, "unresolved blocks, which would raise a problem", w.rank("w1", 0).Unresolved, 0)

		w.master.Unmount("second")
		w.wantSettled("expired", catalog.DoubtPoolUnlisted)
		w.wantPooled("expired", "ssPPP", 0)
		w.master.Put(append(writer.Blocks(tokens("ssPPPP"))[5], lost[0])...)
		w.wantPooled("the next turn", "ssPPPP", 6)
		w.wantPooled("the other conversation", "ssQQ", 2)
	})
}

func TestNewTenantCountsWhileAClientIsSilent(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(reloaded)
		w.master.PutIn("second", vllmWriter("m", 1).Keys(tokens("x"))...)
		w.wait(grace)
		w.master.Suspect("second", true)
		w.wantSettled("silent", 0)
		w.put(inTenant("chat", vllmWriter("m", 1)), "pp")
		w.wantPooled("stored", "pp", 2)
		w.wantSettled("stored", 0)
	})
}

// Without the last rank's objects, the pool looks like that of an engine with fewer ranks.
func TestPoolIsInDoubtAfterARankHasVanished(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("m", 2)
		w.registerPool(reloaded)
		for _, block := range writer.Blocks(tokens("abcd")) {
			w.master.Put(block[0])
			w.master.PutIn("second", block[1])
		}
		w.wantPooled("stored", "abcd", 4)
		w.wantSettled("stored", 0)
		w.master.Unmount("second")
		w.wantSettled("vanished", catalog.DoubtPoolAmbiguous|catalog.DoubtPoolKeys)
		w.wantPooled("vanished", "abcd", 0)
		w.put(writer, "abcd")
		w.wantSettled("stored again", 0)
		w.wantPooled("stored again", "abcd", 4)
	})
}

// The prompts share two blocks, and the old objects stay.
func TestPoolFollowsARollout(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		first, second := w.addEngine("w2", "", "ssPP"), w.addEngine("w3", "", "ssPP")
		w.registerPool(reloaded)
		w.put(vllmWriter("old@m", 1), "ssPP")
		w.wantPooled("before", "ssPP", 4)
		w.wait(10 * time.Minute)
		for i, e := range []*mockEngine{first, second} {
			e.restart(0)
			e.publish(batch(deviceStore("ssQQ")))
			w.put(vllmWriter("new@m", 1), "ssQQ")
			if i == 0 {
				w.wantSettled("half of the engines", catalog.DoubtPoolAmbiguous)
			}
		}
		w.wantSettled("all engines", 0)
		equal(t, "the old prompt", w.tier("ssPP", indexer.Host), 2)
		equal(t, "the new prompt", w.tier("ssQQ", indexer.Host), 4)
		w.wantWarning("")
	})
}

func TestPoolIsInDoubtUntilARestartedEngineConfirmsItsName(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		e := w.addEngine("w2", "", "PPPP")
		w.registerPool(reloaded)
		w.put(vllmWriter("old@m", 1), "PPPP")
		w.wantSettled("before", 0)
		e.restart(0)
		e.publish(batch())
		w.wantSettled("it holds nothing", catalog.DoubtPoolAmbiguous)
		w.wantWarning("")
		e.publish(batch(deviceStore("QQ")))
		w.put(vllmWriter("old@m", 1), "QQ")
		w.wantSettled("it has stored under the same name", 0)
		equal(t, "the earlier prompt", w.tier("PPPP", indexer.Host), 4)
	})
}

// The former deployment's engines stay registered.
func TestDeadEnginesChooseNoName(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		former := w.addEngine("w2", "", "PPPP")
		w.addEngine("w3", "", "QQ")
		w.registerPool(reloaded)
		w.put(vllmWriter("old@m", 1), "PPPP")
		w.put(vllmWriter("new@m", 1), "QQ")
		w.wantSettled("both run", catalog.DoubtPoolAmbiguous)
		former.disconnect()
		w.wait(5 * time.Minute)
		w.wantSettled("one is dead", 0)
		w.wantPooled("the former", "PPPP", 0)
		w.wantPooled("the present", "QQ", 2)
	})
}

// The list has both names, so the first unmarked score must already follow the engine's blocks.
func TestLateStartWaitsForTheEnginesBlocks(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.addEngine("w2", "", "ssQQ")
		w.put(vllmWriter("old@m", 1), "ssPP")
		w.put(vllmWriter("new@m", 1), "ssQQ")
		w.master.OnList = func() { time.Sleep(2 * time.Second) }
		w.registerPool(reloaded)
		for range 100 {
			w.wait(50 * time.Millisecond)
			if w.condition() == catalog.Current {
				break
			}
		}
		equal(t, "standing", w.condition(), catalog.Current)
		equal(t, "score", w.tier("ssQQ", indexer.Host), 4)
		w.wantSettled("afterwards", 0)
	})
}

func TestTiedNamesCreditWhatBothHave(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(reloaded)
		w.put(vllmWriter("a@m", 1), "ssPP")
		w.put(vllmWriter("b@m", 1), "ssQQ")
		w.wantPooled("one name", "ssPP", 2)
		w.wantPooled("the other", "ssQQ", 2)
		w.wantSettled("no engine", catalog.DoubtPoolAmbiguous)
	})
}

func TestSGLangsNamesHaveADataType(t *testing.T) {
	ours, theirs := sglangWriter("m", 1), sglangWriter("org-other", 1)
	for name, c := range map[string]struct {
		registered string
		writers    []mockpool.Writer
		want       int
	}{
		"only another model":  {"", []mockpool.Writer{theirs}, 0},
		"both models":         {"", []mockpool.Writer{theirs, ours}, 4},
		"registered with tag": {"tag_m", []mockpool.Writer{sglangWriter("tag_m", 1)}, 4},
	} {
		runPool(t, func(w *poolWorld) {
			w.registerPool(catalog.Registration{PoolModel: c.registered})
			w.addOtherModel("org/other")
			for _, writer := range c.writers {
				w.put(writer, "abcd")
			}
			w.wantPooled(name, "abcd", c.want)
			w.wantSettled(name, 0)
		})
	}
	runPool(t, func(w *poolWorld) {
		w.registerPool(catalog.Registration{})
		w.put(vllmWriter("m", 1), "xy")
		w.wantPooled("vLLM's", "xy", 2)
		w.put(ours, "abcd")
		w.wantPooled("after vLLM", "abcd", 4)
		w.wantSettled("each engine loads only its own kind", catalog.DoubtPoolAmbiguous)
	})
}

func TestSaltedPromptsCountInAPool(t *testing.T) {
	for _, writer := range []mockpool.Writer{vllmWriter("m", 1), sglangWriter("m", 1)} {
		runPool(t, func(w *poolWorld) {
			writer.Salt = "tenant"
			w.registerPool(catalog.Registration{})
			w.put(writer, "abcd")
			w.wantPooled("without the salt", "abcd", 0)
			w.wait(grace)
			equal(t, "doubts before a salted query", w.doubts(), catalog.DoubtPoolUnresolved)
			w.query(Prompt{Tokens: tokens("abcd"), Salt: writer.Salt})
			equal(t, "blocks", w.rank("w1", 0).Translator.Mapped, 4)
			w.wantDoubts("resolved", 0)
		})
	}
}

// deployment is an engine of the model m, and the way in which it writes to the pool.
type deployment struct {
	writer    mockpool.Writer
	modelPath string
	held      []string
}

// poolPresent is all that exists after a history.
type poolPresent struct {
	registration catalog.Registration
	otherModel   string
	engines      map[string]*deployment // by worker
	objects      map[string]bool
}

// lacksRank reports whether a running engine has stored objects of its second rank, and none of them is left.
func (p *poolPresent) lacksRank() bool {
	for _, d := range p.engines {
		left := slices.ContainsFunc(historyPrompts, func(path string) bool {
			return slices.ContainsFunc(d.writer.Blocks(tokens(path)), func(keys []string) bool { return p.objects[keys[len(keys)-1]] })
		})
		if d.writer.Ranks == 2 && len(d.held) > 0 && !left {
			return true
		}
	}
	return false
}

func (d *deployment) publish(e *mockEngine, path string) {
	ev := deviceStore(path)
	if d.writer.SGLang {
		ev.Hashes, _ = new(enginehash.SGLang).Append(nil, nil, tokens(path), testBlock)
	}
	e.publish(batch(ev))
}

func pick[T any](rnd *rand.Rand, from ...T) T { return from[rnd.IntN(len(from))] }

func randomDeployment(rnd *rand.Rand, sglang bool) *deployment {
	weights := pick(rnd, "m", "m", "m-v2", "Llama")
	d := &deployment{modelPath: pick(rnd, "", "/models/"+weights, "/models/"+weights)}
	d.writer = vllmWriter(pick(rnd, "", "", "new@")+weights, pick(rnd, 1, 1, 2))
	if sglang {
		d.writer = sglangWriter(pick(rnd, "m", "m", "tag_m", "Llama"), pick(rnd, 1, 2))
		d.writer.Suffix = pick(rnd, "", "", "-hnd-dtype_float8_e4m3fn")
	}
	d.writer.Tenant = pick(rnd, "", "", "", "", "chat")
	return d
}

var historyPrompts = []string{"ssaa", "ssab", "ssbb", "ttaa", "ttb", "uuuu"}

// playHistory changes the catalog and the pool at random.
func (w *poolWorld) playHistory(rnd *rand.Rand, sglang bool) *poolPresent {
	p := &poolPresent{engines: map[string]*deployment{}, objects: map[string]bool{}}
	sockets := map[string]*mockEngine{}
	put := func(writer mockpool.Writer, path string) {
		missing := slices.DeleteFunc(writer.Keys(tokens(path)), func(key string) bool { return p.objects[key] })
		w.master.Put(missing...)
		for _, key := range missing {
			p.objects[key] = true
		}
	}
	w.registerPool(p.registration)
	for step := range 40 {
		running := slices.Sorted(maps.Keys(p.engines))
		switch choice := rnd.IntN(20); {
		case len(running) == 0 || choice < 2:
			worker := fmt.Sprint("engine", step)
			p.engines[worker] = randomDeployment(rnd, sglang != (rnd.IntN(8) == 0))
			sockets[worker] = w.addEngine(worker, p.engines[worker].modelPath)
		case choice < 4:
			worker := pick(rnd, running...)
			w.unregister(worker, nil)
			delete(p.engines, worker)
		case choice == 4 && p.otherModel == "":
			p.otherModel = pick(rnd, "Llama", "org/m-v2", "tag_m")
			w.addOtherModel(p.otherModel)
		case choice == 4:
			w.asModel(p.otherModel, func() { w.unregister("other", nil) })
			p.otherModel = ""
		case choice == 5 && rnd.IntN(4) == 0:
			p.registration.PoolModel = p.engines[pick(rnd, running...)].writer.Model
			w.amend(func(r *catalog.Registration) { r.PoolModel = p.registration.PoolModel })
		case choice < 7: // a deployment that is not registered
			put(randomDeployment(rnd, sglang).writer, pick(rnd, historyPrompts...))
		case choice < 10:
			share := pick(rnd, 1, 3, 10)
			for _, key := range slices.Sorted(maps.Keys(p.objects)) {
				if rnd.IntN(share) > 0 {
					continue
				}
				delete(p.objects, key)
				if choice > 7 {
					w.master.Evict(key)
				} else {
					w.master.Remove(key)
				}
			}
		default:
			worker, path := pick(rnd, running...), pick(rnd, historyPrompts...)
			d := p.engines[worker]
			if !slices.Contains(d.held, path) {
				d.held = append(d.held, path)
				d.publish(sockets[worker], path)
			}
			put(d.writer, path)
		}
		w.query(Prompt{Tokens: tokens(pick(rnd, historyPrompts...))})
	}
	return p
}

// restore registers what exists. The objects arrive as events, because the master lists only one tenant.
func (w *poolWorld) restore(p *poolPresent) {
	w.registerPool(p.registration)
	if p.otherModel != "" {
		w.addOtherModel(p.otherModel)
	}
	for worker, d := range p.engines {
		e := w.addEngine(worker, d.modelPath)
		for _, path := range d.held {
			d.publish(e, path)
		}
	}
	w.settle()
	w.master.Put(slices.Collect(maps.Keys(p.objects))...)
}

// settledScores waits until each engine has been read again, and resolves all prompts.
func (w *poolWorld) settledScores(p *poolPresent) (scores []int, doubts catalog.Doubts) {
	w.wait(time.Duration(len(p.engines)+1) * 32 * time.Second)
	for _, path := range historyPrompts {
		w.query(Prompt{Tokens: tokens(path)})
		scores = append(scores, w.tier(path, indexer.Host))
	}
	return scores, w.doubts()
}

func TestPoolScoresDependOnlyOnThePresent(t *testing.T) {
	histories := testtier.Long.Size(24, 240)
	credited := 0
	for seed := range uint64(histories) {
		var present *poolPresent
		var got []int
		var doubts catalog.Doubts
		lacksTenant := false
		runPool(t, func(w *poolWorld) {
			present = w.playHistory(rand.New(rand.NewPCG(seed, 2)), seed%3 == 2)
			got, doubts = w.settledScores(present)
			lacksTenant = strings.Contains(strings.Join(w.source("w1").Ranks[0].Warnings, ""), "before their name fitted")
		})
		runPool(t, func(w *poolWorld) {
			w.restore(present)
			want, wantDoubts := w.settledScores(present)
			// Scores may be lower if no list has the skipped objects, or if the fresh node cannot know of a rank.
			if (lacksTenant || present.lacksRank()) && doubts&catalog.DoubtPoolKeys != 0 {
				for i := range want {
					want[i] = min(got[i], want[i])
				}
			}
			if !slices.Equal(got, want) || doubts&catalog.DoubtPoolName != wantDoubts&catalog.DoubtPoolName {
				t.Errorf("seed %d: scores %v with doubts %q, but %v with %q at a fresh node", seed, got, doubts, want, wantDoubts)
			}
		})
		credited += min(1, slices.Max(got))
	}
	if credited < histories/3 {
		t.Errorf("only %d histories gave credit", credited)
	}
}
