package stream

import (
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// putFirstRank stores only the objects of rank 0.
func (w *poolWorld) putFirstRank(writer mockpool.Writer, path string) {
	writer.Ranks = 1
	w.put(writer, path)
}

func TestPoolRemembersARankWithoutObjects(t *testing.T) {
	for name, lose := range map[string]func(w *poolWorld, writer mockpool.Writer){
		"removed": func(w *poolWorld, writer mockpool.Writer) { w.removeAll(writer, "abcd") },
		"evicted": func(w *poolWorld, writer mockpool.Writer) { w.master.Evict(writer.Keys(tokens("abcd"))...) },
		"cleared": func(w *poolWorld, _ mockpool.Writer) { w.master.Clear("default") },
	} {
		t.Run(name, func(t *testing.T) {
			for _, writer := range []mockpool.Writer{vllmWriter("m", 2), sglangWriter("m", 2)} {
				for _, engines := range [][]string{nil, {"w2", "w3"}} {
					runPool(t, func(w *poolWorld) {
						for _, worker := range engines {
							(&deployment{writer: writer}).publish(w.addEngine(worker, ""), "abcd")
						}
						w.registerPool(reloaded)
						w.put(writer, "abcd")
						w.wantPooled("both ranks", "abcd", 4)
						lose(w, writer)
						w.wait(time.Minute)
						w.putFirstRank(writer, "abcd")
						w.wantPooled("rank 0", "abcd", 0)
						w.wantSettled("rank 0", catalog.DoubtPoolKeys)
						w.wantPooled("rank 0, later", "abcd", 0)
						w.put(writer, "abcd")
						w.wantPooled("both ranks again", "abcd", 4)
						w.wantSettled("both ranks again", 0)
					})
				}
			}
		})
	}
}

// An engine with one rank replaces one with two. It is idle while both run.
func TestPoolForgetsARankWithItsEngines(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		two := vllmWriter("m", 2)
		w.addEngine("w2", "", "xy")
		successor := w.addEngine("w3", "")
		w.registerPool(reloaded)
		w.put(two, "xy")
		w.removeAll(two, "xy")
		w.addEngine("w4", "")
		w.wait(grace)
		w.unregister("w4", nil)
		w.wait(grace)
		successor.publish(batch(deviceStore("abcd")))
		w.put(vllmWriter("m", 1), "abcd")
		w.wantPooled("beside the former engine", "abcd", 0)
		w.unregister("w2", nil)
		w.wantSettled("alone", 0)
		w.wantPooled("alone", "abcd", 4)
	})
}

// addSGLang registers an engine whose HTTP server a node can ask.
func (w *poolWorld) addSGLang(worker, poolName string) *mockEngine {
	e := w.engine(worker, false)
	w.registerAs(catalog.Registration{Worker: worker, Endpoint: e.endpoint, ServingURL: "http://" + worker + ":8000", Pool: poolName})
	return e
}

// runInspectedPool is runPool with one fake HTTP server for all engines.
func runInspectedPool(t *testing.T, s *fakeServer, test func(w *poolWorld)) {
	inspected := func(t *testing.T, options []option, test func(*world)) {
		run(t, append(options, func(c *Config, _ *Deps) { c.Inspector = s }), test)
	}
	runPoolIn(t, inspected, test)
}

func TestPoolNeedsTheRanksThatSGLangStates(t *testing.T) {
	s := &fakeServer{err: errors.New("connection refused")}
	runInspectedPool(t, s, func(w *poolWorld) {
		d := &deployment{writer: sglangWriter("m", 2)}
		e := w.addSGLang("w2", "")
		w.registerPool(reloaded)
		w.wait(grace)
		s.set(EngineFacts{TensorRanks: 2, Stages: 1}, nil)
		w.wait(time.Minute)

		d.publish(e, "abcd")
		w.putFirstRank(d.writer, "abcd")
		w.wantPooled("rank 0", "abcd", 0)
		w.wantSettled("rank 0", catalog.DoubtPoolKeys)
		w.put(d.writer, "abcd")
		w.wantPooled("both ranks", "abcd", 4)
		w.wantSettled("both ranks", 0)
		requests := s.set(EngineFacts{TensorRanks: 2, Stages: 1}, nil)
		w.wait(10 * time.Minute)
		equal(t, "requests about a healthy pool", s.set(EngineFacts{TensorRanks: 2, Stages: 1}, nil), requests)

		d.publish(e, "stuvwx")
		w.putFirstRank(d.writer, "stuvwx")
		w.wait(time.Minute)
		w.wantPooled("most of the engine's blocks lack rank 1", "stuvwx", 0)

		s.set(EngineFacts{TensorRanks: 1, Stages: 1}, nil)
		e.restart(0)
		d.publish(e, "stuvwx")
		w.wait(time.Minute)
		w.wantPooled("restarted with one rank", "stuvwx", 6)
	})
}

// An engine that restarts before its first event keeps its incarnation.
func TestPoolFollowsTheRanksOfAnEngineThatRestartedUnused(t *testing.T) {
	s := &fakeServer{facts: EngineFacts{TensorRanks: 4, Stages: 1}}
	runInspectedPool(t, s, func(w *poolWorld) {
		d := &deployment{writer: sglangWriter("m", 2)}
		e := w.addSGLang("w2", "")
		w.registerPool(reloaded)
		w.wait(time.Minute)
		s.set(EngineFacts{TensorRanks: 2, Stages: 1}, nil)
		e.restart(0)
		d.publish(e, "abcd")
		w.put(d.writer, "abcd")
		w.wantSettled("restarted with two ranks", 0)
		w.wantPooled("restarted with two ranks", "abcd", 4)
	})
}

func TestPoolIgnoresTheRanksOfEnginesThatDoNotUseIt(t *testing.T) {
	for _, poolName := range []string{catalog.NoPool, "another"} {
		runInspectedPool(t, &fakeServer{facts: EngineFacts{TensorRanks: 2, Stages: 1}}, func(w *poolWorld) {
			w.addSGLang("w2", poolName)
			w.registerPool(reloaded)
			w.wait(grace)
			w.put(sglangWriter("m", 1), "abcd")
			w.wantPooled(poolName, "abcd", 4)
		})
	}
}
