package stream

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An address that is not registered has the host of a registered endpoint, so --allow-engines covers it.
func TestMasterAddresses(t *testing.T) {
	for _, c := range []struct{ endpoint, url, standbys, want string }{
		{"tcp://a:5557", "", "", "http://a:9003"},
		{"tcp://[::1]:5557", "", "tcp://b:1", "http://[::1]:9003 http://b:9003"},
		{"tcp://a:5557", "https://x:1/pool", "tcp://b:2,tcp://[::2]:3", "https://x:1/pool https://b:1/pool https://[::2]:1/pool"},
		{"tcp://a:5557", "http://x", "tcp://[::2]:3", "http://x http://[::2]"},
		{"ipc:///a", "http://x:1", "", "http://x:1"},
		{"ipc:///a", "", "", ""},
		{"tcp://*:5557", "", "", ""},
		{"tcp://allowed@other:5557", "", "", ""},
		{"tcp://other/.allowed:5557", "", "", ""},
	} {
		r := catalog.Registration{EngineType: catalog.PoolType, Endpoint: c.endpoint, PoolURL: c.url, PoolStandbys: c.standbys}
		var urls []string
		for _, a := range masterAddresses(r, MooncakePort) {
			urls = append(urls, a.url)
		}
		if !slices.Equal(urls, strings.Fields(c.want)) {
			t.Errorf("%+v: %q", c, urls)
		}
	}
}

func TestPoolNeedsOnlyItsMastersEndpoint(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("Llama-3-8B", 2)
		w.addEngine("w2", "/models/Llama-3-8B", "abcd")
		w.put(writer, "abcd")
		w.registerPool(catalog.Registration{})
		w.wantSettled("before the first batch", catalog.DoubtPoolUnlisted)
		equal(t, "listed", w.tier("abcd", indexer.Host), 4)
		w.put(writer, "x")
		w.resolve("x")
		w.wantSettled("the master's count matches the stream", 0)
		w.master.Evict(writer.Blocks(tokens("abcd"))[2]...)
		w.wantSettled("after an eviction", 0)
		equal(t, "evicted", w.tier("abcd", indexer.Host), 2)
		w.wantWarning("")
	})
}

func TestPoolWithoutAnAnswerOnTheDefaultPort(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("m", 1)
		w.hosts.Delete(masterHost)
		w.hosts.Store("master:1", w.master)
		w.put(writer, "ss")
		w.registerPool(catalog.Registration{})
		equal(t, "standing", w.condition(), catalog.Current)
		w.master.Put(slices.Concat(writer.Blocks(tokens("ssab"))[2:]...)...)
		w.settle()
		if remedy := w.rank("w1", 0).Unhealed; !strings.Contains(remedy, "--pool-url") {
			t.Errorf("the remedy for unresolved hashes is %q", remedy)
		}
		w.wantPooled("its beginning is unknown", "ssab", 0)
		w.wantSettled("no answer", catalog.DoubtPoolUnlisted|catalog.DoubtMissedStores)
		w.wantWarning("--pool-url")
		w.amend(func(r *catalog.Registration) { r.PoolURL = "http://master:1" })
		w.wantPooled("with the address", "ssab", 4)
		w.wantSettled("with the address", 0)
		w.wantWarning("")
	})
}

func TestSuccessorBelievesTheDefaultPortOfAnIdlePool(t *testing.T) {
	for published, want := range map[bool]catalog.Doubts{true: 0, false: catalog.DoubtPoolUnlisted} {
		var owners *fakeOwners
		withOwners := func(t *testing.T, opts []option, test func(*world)) {
			runWithOwners(t, opts, func(w *world, x *fakeOwners) {
				owners = x
				test(w)
			})
		}
		runPoolIn(t, withOwners, func(w *poolWorld) {
			writer := vllmWriter("m", 1)
			w.put(writer, "ab")
			w.registerPool(catalog.Registration{})
			if published {
				w.put(writer, "abcd")
			}
			w.resolve("abcd")
			w.wantSettled("before the failover", want)
			owners.assign(false)
			w.settle()
			owners.assign(true)
			w.wantSettled("after the failover", want)
			equal(t, "adoptions", owners.adopted, 1)
			equal(t, "score", w.tier("abcd", indexer.Host), writer.Lookup(w.master, tokens("abcd")))
		})
	}
}

// Two pools have their masters on one host, and the other one has the default port.
func TestAnotherMasterOnTheDefaultPortIsNotBelieved(t *testing.T) {
	for name, traffic := range map[string]func(ours, theirs *mockpool.Master){
		"ours publishes":   func(ours, _ *mockpool.Master) { ours.Put("1") },
		"theirs publishes": func(_, theirs *mockpool.Master) { theirs.Put("1") },
	} {
		runPool(t, func(w *poolWorld) {
			writer := vllmWriter("m", 1)
			other := &mockpool.Master{Publish: func(uint64, []byte) {}}
			for range 5 {
				other.Put(writer.Keys(tokens("abcd"))...)
			}
			w.hosts.Store(masterHost, other)
			w.registerPool(catalog.Registration{})
			w.query(Prompt{Tokens: tokens("abcd")})
			w.wantSettled(name+": before any batch", catalog.DoubtPoolUnlisted)
			traffic(w.master, other)
			w.wait(time.Minute)
			w.wantPooled(name, "abcd", 0)
			w.wantWarning("is not the one that publishes")
			equal(t, name+": standing", w.condition(), catalog.Current)
			w.put(writer, "xy")
			w.wantPooled(name+": its own events", "xy", 2)
		})
	}
}

func TestSuspectedClientRecovers(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(reloaded)
		w.master.PutIn("second", vllmWriter("m", 1).Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		for silent, want := range []int{0, 4} {
			w.master.Suspect("second", silent == 0)
			w.wait(2 * checkEvery)
			w.wantPooled("after the change", "abcd", want)
		}
	})
}

// The masters share their objects. A standby publishes nothing and refuses requests, whether or not it accepts subscribers.
func TestPoolFollowsTheLeadingMaster(t *testing.T) {
	for _, deposedDies := range []bool{false, true} {
		runPool(t, func(w *poolWorld) {
			writer := vllmWriter("m", 1)
			standby := &mockpool.Master{}
			standby.Break(true)
			sockets := map[string]*mockEngine{"master": w.socket, "second": w.engine("second", false)}
			lead := func(leader, deposed string) {
				w.hosts.Store(leader+":9003", w.master)
				w.hosts.Store(deposed+":9003", standby)
				w.master.FailOver()
				w.master.Publish = sockets[leader].send
				if sockets[leader].down {
					sockets[leader].connect()
				}
				if deposedDies {
					sockets[deposed].disconnect()
				}
			}
			lead("second", "master")
			w.put(writer, "kept", "abcd")
			w.registerPool(catalog.Registration{PoolStandbys: sockets["second"].endpoint})
			w.wait(grace)
			w.wantPooled("at the second master", "kept", 4)
			for i, hosts := range [][2]string{{"master", "second"}, {"second", "master"}} {
				lead(hosts[0], hosts[1])
				w.master.Remove(writer.Blocks(tokens("abcd"))[3-i]...)
				w.wait(grace)
				equal(t, "kept without a query", w.tier("kept", indexer.Host), 4)
				w.wantPooled("removed meanwhile", "abcd", 3-i)
				w.put(writer, hosts[0])
				w.wantPooled("stored afterwards", hosts[0], 6)
				w.wantSettled("at "+hosts[0], 0)
				w.wantWarning("")
			}
		})
	}
}
