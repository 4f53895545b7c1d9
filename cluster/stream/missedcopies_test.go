package stream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// blockPool is vLLM's prefix cache, for one request at a time. A hit uses a block's oldest copy, and a request frees
// its blocks from the last to the first.
type blockPool struct {
	capacity int
	drafts   bool                 // a drafter needs the last block of each hit to be computed again
	free     []*string            // the physical blocks' paths, in the order of eviction
	copies   map[string][]*string // by path, oldest first
}

// held returns the number of leading blocks that are cached.
func (p *blockPool) held(path string) (n int) {
	for n < len(path) && len(p.copies[path[:n+1]]) > 0 {
		n++
	}
	return n
}

// serve returns the events of a request. If the prompt has only whole blocks, its last block is computed again.
func (p *blockPool) serve(prompt, output string, whole bool) (events []encode.Event) {
	hit := p.held(prompt)
	if p.drafts {
		hit = max(0, hit-1)
	}
	if whole {
		hit = min(hit, len(prompt)-1)
	}
	var used []*string
	for n := range hit {
		used = append(used, p.copies[prompt[:n+1]][0])
	}
	p.free = slices.DeleteFunc(p.free, func(b *string) bool { return slices.Contains(used, b) })
	all := prompt + output
	for from := hit; from < len(all); from = len(used) {
		ev := fullStore(all[:from], all[from:max(from+1, len(prompt))])
		ev.Parent = pickled(all[:max(from, 1)], "0", "")
		for i := range ev.Hashes {
			if len(p.free)+len(used) == p.capacity {
				events = append(events, p.evict())
			}
			path := all[:from+i+1]
			p.copies[path] = append(p.copies[path], &path)
			used = append(used, &path)
			ev.Hashes[i] = pickled(path, "0", "")
		}
		events = append(events, ev)
	}
	slices.Reverse(used)
	p.free = append(p.free, used...)
	return events
}

func (p *blockPool) evict() encode.Event {
	block := p.free[0]
	p.free = p.free[1:]
	p.copies[*block] = slices.DeleteFunc(p.copies[*block], func(b *string) bool { return b == block })
	return of(0, "", vllmRemove("GPU", *block))
}

// copyTraffic draws requests below the system prompt "12". Most are unrelated, so that the cache is replaced often.
type copyTraffic struct {
	kind  string
	rng   *rand.Rand
	chats [2]string
}

func (c *copyTraffic) text(blocks int) (s string) {
	for range blocks {
		s += string(rune('A' + c.rng.IntN(58)))
	}
	return s
}

// next returns the arguments of blockPool.serve.
func (c *copyTraffic) next() (prompt, output string, whole bool) {
	chat := &c.chats[c.rng.IntN(len(c.chats))]
	if c.kind == "repeated prompts" && c.rng.IntN(2) == 0 {
		return "12" + string(rune('3'+c.rng.IntN(6))), "", true
	}
	if c.kind == "repeated prompts" || c.rng.IntN(3) > 0 {
		return c.unrelated()
	}
	if *chat == "" || len(*chat) > 30 {
		*chat = "12" + c.text(3)
	}
	prompt, output = *chat+c.text(1), c.text(1)
	whole = c.kind != "a drafter" && c.rng.IntN(2) == 0
	if whole { // the previous turn again
		prompt = (*chat)[:len(*chat)-1]
	}
	if !whole || c.kind == "new answers" {
		*chat = prompt + output
	}
	return prompt, output, whole
}

func (c *copyTraffic) unrelated() (prompt, output string, whole bool) {
	return "12" + c.text(5), c.text(2), false
}

// A loss hides the first copies of blocks that the engine then stores again. No score may be wrong without a doubt, and
// the doubts must end once the engine has only unrelated requests.
func TestMissedCopies(t *testing.T) {
	losses := map[string]float64{"late join": 0, "all dropped": 1, "half dropped": 0.5}
	for _, kind := range []string{"repeated prompts", "repeated turns", "new answers", "a drafter"} {
		for loss, share := range losses {
			for seed := range uint64(testtier.Long.Size(1, 12)) {
				// The faster engine replaces its cache within the minute in which a slot counts as full.
				for _, pace := range []time.Duration{2 * time.Second, 40 * time.Second} {
					t.Run(fmt.Sprintf("%s/%s/seed %d/%v", kind, loss, seed+1, pace), func(t *testing.T) {
						testtier.System.Require(t)
						traffic := &copyTraffic{kind: kind, rng: rand.New(rand.NewPCG(seed+1, 1))}
						runHealing(t, nil, func(w *world, query func(Prompt)) { missCopies(w, query, traffic, share, pace) })
					})
				}
			}
		}
	}
}

// missCopies serves requests before and after a loss. share is the part of the index that is dropped; with 0, the
// worker is registered late instead.
func missCopies(w *world, query func(Prompt), traffic *copyTraffic, share float64, pace time.Duration) {
	pool := &blockPool{capacity: 80, drafts: traffic.kind == "a drafter", copies: map[string][]*string{}}
	e := w.engine("e1", false)
	if share > 0 {
		w.register("w1", e)
	}
	for range 40 {
		e.publish(batch(pool.serve(traffic.next())...))
	}
	if share > 0 {
		w.m.shedShare(share)
	} else {
		w.register("w1", e)
	}
	w.settle()
	serve := func(prompt, output string, whole bool) {
		query(Prompt{Tokens: tokens(prompt)})
		if got, want := w.score(prompt), pool.held(prompt); got > want || got < want && w.doubts() == 0 {
			w.t.Fatalf("%q scores %d with the doubts %q, but the engine holds %d", prompt, got, w.doubts(), want)
		}
		e.publish(batch(pool.serve(prompt, output, whole)...))
		w.wait(pace)
	}
	for range 80 {
		serve(traffic.next())
	}
	pool.drafts = false
	pace = 0
	for range 60 {
		serve(traffic.unrelated())
	}
	w.wantDoubts("after five caches of unrelated requests", 0)
}

// The eviction of a followed block raises a doubt only if a child outlasts the batch, or after repeated stores.
func TestEvictionOfAFollowedBlock(t *testing.T) {
	const doubt = catalog.DoubtUncertainCopies
	x, y, z := fullStore("ab", "x"), fullStore("abx", "y"), fullStore("abx", "z")
	for name, c := range map[string]struct {
		stored  []encode.Event
		removed []string
		want    catalog.Doubts
	}{
		"after its child":            {[]encode.Event{x, y}, []string{"abxy", "abx"}, 0},
		"before its child":           {[]encode.Event{x, y}, []string{"abx", "abxy"}, 0},
		"above its child":            {[]encode.Event{x, y}, []string{"abx"}, doubt},
		"above a child of its store": {[]encode.Event{fullStore("ab", "xy")}, []string{"abx"}, doubt},
		"above its older child":      {[]encode.Event{x, y, z}, []string{"abxz", "abx"}, doubt},
		"after repeated stores":      {[]encode.Event{x, x}, []string{"abx", "abx"}, doubt},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.lateEngine("e1")
				w.register("w1", e)
				e.publish(batch(fullStore("", "abcd")))
				w.wantDoubts("joined late", catalog.DoubtMissedStores)
				e.publish(batch(c.stored...))
				storeAndEvict(w, e, "MNOPQRST")
				w.wantDoubts("replaced", 0)
				var removals []encode.Event
				for _, path := range c.removed {
					removals = append(removals, fullRemove(path), fullStore("", path[len(path)-1:])) // the stores keep them apart
				}
				e.publish(batch(removals...))
				w.wantDoubts("evicted", c.want)
			})
		})
	}
}

// storeAndEvict has the engine store a path and evict it a second later.
func storeAndEvict(w *world, e *mockEngine, path string) {
	e.publish(batch(fullStore("", path)))
	w.wait(time.Second)
	for n := len(path); n > 0; n-- {
		e.publish(batch(fullRemove(path[:n])))
	}
}

// A block's count is right again once the engine has replaced its cache without storing that block. Otherwise a prompt
// that returns now and then would renew the doubt for ever.
func TestReturningBlockIsNotFollowed(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.lateEngine("e1")
		w.register("w1", e)
		e.publish(batch(fullStore("", "abc")))
		w.wantDoubts("joined late", catalog.DoubtMissedStores)
		e.publish(batch(fullStore("ab", "x")))
		e.publish(batch(fullRemove("abx")))
		storeAndEvict(w, e, "MNOPQRS")
		storeAndEvict(w, e, "TUVWXYZ")
		w.wantDoubts("replaced", 0)
		e.publish(batch(fullStore("a", "bx"), fullStore("ab", "x")))
		e.publish(batch(fullRemove("abx", "abx")))
		w.wantDoubts("both copies were counted", 0)
	})
}

// An orphan renews the doubt about missed stores while the slot heals for that reason, but not while it heals only for
// missed copies. The doubt would have more blocks followed, whose evictions would prolong the healing.
func TestHealingForCopiesRaisesNoDoubt(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.lateEngine("e1")
		w.register("w1", e)
		e.publish(batch(fullStore("", "abcd"), fullStore("x", "y")))
		e.publish(batch(fullRemove("xy")))
		w.wait(2 * ingest.HealFor)
		storeAndEvict(w, e, "MNOPQRS")
		w.wantDoubts("replaced", 0)
		e.publish(batch(on("CPU", fullStore("u", "v"))))
		w.wantDoubts("with an orphan in host memory", 0)
	})
}

// The node fails before Raft has committed the doubt. Its successor must not report that as lost events.
func TestSuccessorFindsTheDoubtAboutAMissedCopy(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		refuse := func(err error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.refuse = err
		}
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "abcd")))
		w.wait(time.Second)
		w.m.shedShare(0.5)
		w.wantDoubts("dropped", catalog.DoubtMemoryLimit)
		e.publish(batch(fullStore("ab", "xy")))
		storeAndEvict(w, e, "MNOPQRST")
		w.wantDoubts("replaced", 0)
		refuse(errNoLeader)
		e.publish(batch(fullRemove("abx")))
		w.wait(3 * time.Second)
		equal(t, "committed doubts", w.doubts(), 0)
		x.move(func() { refuse(nil) })
		w.wantDoubts("after the failover", catalog.DoubtUncertainCopies|catalog.DoubtHoles)
	})
}
