package node

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/router/api"
)

func (r *engineRig) page(path string) []byte {
	w := httptest.NewRecorder()
	r.router.Handler().ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w.Body.Bytes()
}

// wantUnusable checks the warning about unusable stores in /workers, /status and /metrics; "" = none.
func (r *engineRig) wantUnusable(text string) {
	r.t.Helper()
	time.Sleep(5 * time.Second)
	var workers []api.Worker
	if err := json.Unmarshal(r.page("/workers"), &workers); err != nil {
		r.t.Fatal(err)
	}
	want := text != ""
	for _, l := range workers[0].Listeners {
		if slices.Contains(l.WarningKinds, "unusable_stores") != want || !strings.Contains(strings.Join(l.Warnings, "; "), text) {
			r.t.Errorf("/workers: warnings %q of kinds %q, want %q", l.Warnings, l.WarningKinds, text)
		}
	}
	if status := string(r.page("/status")); strings.Contains(status, `"unusable_stores"`) != want {
		r.t.Errorf("/status, with the warning %q: %s", text, status)
	}
	if line := `kvcluster_stream_warnings{kind="unusable_stores"} 1`; strings.Contains(string(r.page("/metrics")), line) != want {
		r.t.Errorf("/metrics, with the warning %q: %s is there: %v", text, line, !want)
	}
}

// prompt stores a prompt of one block, which differs for each number.
func prompt(medium string, number int, edits ...edit) encode.Event {
	unique := func(ev *encode.Event) {
		ev.Hashes[0] = uint64(1000 + number)
		ev.Tokens[0] = uint32(1000 + number)
	}
	return blocks(medium, 1, 1, append([]edit{unique}, edits...)...)
}

// The device's stores outnumber the dropped ones, unless those are the device's too.
func TestUnusableStoresAreReportedWhileTheyLast(t *testing.T) {
	for _, c := range []struct {
		name, medium, text string
		spoil              edit
	}{
		{"token count", "CPU", "stores to host memory were not indexed: the token count", func(ev *encode.Event) { ev.Tokens = ev.Tokens[:9] }},
		{"token count on the device", "GPU", "stores to the device", func(ev *encode.Event) { ev.Tokens = ev.Tokens[:9] }},
		{"medium", "EXTERNAL", "unknown storage medium", func(ev *encode.Event) { ev.Medium = "TAPE" }},
		{"backend", "DISK", "unknown storage backend", func(ev *encode.Event) { ev.Ownership = "other" }},
		{"chunk size", "CPU", "block size", func(ev *encode.Event) { ev.Tokens, ev.BlockSize = firstTokens(40), 40 }},
		{"parent", "cpu", "beginning was not indexed", func(ev *encode.Event) { ev.HasParent, ev.Group = true, -1 }},
		{"a chunk's named parent", "cpu", "beginning was not indexed", func(ev *encode.Event) {
			ev.HasParent, ev.Parent, ev.Group = true, 7, -1
			ev.Tokens, ev.BlockSize = firstTokens(32), 32
		}},
		{"unknown hashes", "CPU", "no tokens", hashOnly},
		{"salt", "CPU", "cache salt", func(ev *encode.Event) { ev.Tokens = firstTokens(16) }},
	} {
		for _, end := range []string{"usable stores", "a usable store after a pause", "silence"} {
			t.Run(fmt.Sprintf("%s/%s", c.name, end), func(t *testing.T) {
				runEngineRig(t, func(r *engineRig) {
					r.send(blocks("GPU", 1, 1, salted))
					for i := 0; i < 20 && c.medium != "GPU"; i++ {
						r.send(prompt("GPU", i))
					}
					r.send(prompt(c.medium, 100, c.spoil))
					r.wantUnusable("")
					r.send(prompt(c.medium, 101, c.spoil), prompt(c.medium, 102, c.spoil))
					r.wantUnusable(c.text)
					medium := strings.ToUpper(c.medium) // with a cache group, "cpu" announces a write to a pool
					switch end {
					case "usable stores":
						r.send(prompt(medium, 200), prompt(medium, 201), prompt(medium, 202))
					case "a usable store after a pause":
						time.Sleep(time.Minute)
						r.wantUnusable(c.text)
						r.send(prompt(medium, 200))
					default:
						time.Sleep(10 * time.Minute)
					}
					r.wantUnusable("")
				})
			})
		}
	}
}

func TestStreamWithoutAUsableStoreIsReported(t *testing.T) {
	runEngineRig(t, func(r *engineRig) {
		for i := range 3 {
			r.send(prompt("CPU", i, hashOnly))
		}
		r.wantUnusable("no score: its stores have hashes and no tokens")
		r.send(prompt("GPU", 0))
		r.wantUnusable("")
	})
}

// The warning about orphans needs more of them than the rank holds blocks, and their pool is smaller than this cache.
func TestOrphansOfALargeCacheAreReported(t *testing.T) {
	const size = 1 << 12
	runEngineRig(t, func(r *engineRig) {
		store := func(number int, orphan bool) {
			ev := blocks("GPU", 1, size)
			ev.Tokens[0] = uint32(number)
			for i := range ev.Hashes {
				ev.Hashes[i] += uint64(number * 2 * size)
			}
			ev.HasParent, ev.Parent = orphan, 7
			r.send(ev)
		}
		for i := 1; i <= 20; i++ {
			store(i, false)
		}
		for i := 21; i <= 80; i++ {
			store(i, true)
		}
		r.wantUnusable("stores to the device were not indexed")
	})
}

func TestStoresThatTheIndexDoesNotNeedAreNotReported(t *testing.T) {
	for name, send := range map[string]func(r *engineRig, i int){
		"remote blocks": func(r *engineRig, i int) {
			r.send(prompt("OBJ", i, func(ev *encode.Event) { ev.Locality = "REMOTE" }))
		},
		"a hybrid model's disk": func(r *engineRig, i int) {
			r.send(prompt("GPU", i), prompt("GPU", i, inGroup(1, "mamba", 0)), prompt("FS", i, hashOnly))
		},
		"LMCache's partial chunks": func(r *engineRig, i int) {
			partial := lmcacheCall([]uint64{0, uint64(1 + i)}, 1, 2)[0]
			partial.BlockSize = uint32(8 * (1 + i))
			partial.Tokens = partial.Tokens[:partial.BlockSize]
			r.send(lmcacheCall(chunkHashes["builtin"], 0, 1)...)
			r.send(partial, partial)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runEngineRig(t, func(r *engineRig) {
				r.send(blocks("GPU", 1, 1))
				for i := range 10 {
					send(r, i)
				}
				r.wantWarning("")
			})
		})
	}
}

// No recording raises the warning after any request, also if the node joins in its middle. Chunks are the
// exception there, because nothing announces the earlier ones again.
func TestRecordedStreamsAreUsable(t *testing.T) {
	for _, name := range recorded.Names() {
		steps, err := recorded.Load(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, join := range slices.Compact([]int{0, len(steps) / 2}) {
			if join > 0 && strings.HasPrefix(name, "lmcache-") {
				continue
			}
			t.Run(fmt.Sprintf("%s/%d", name, join), func(t *testing.T) {
				t.Parallel()
				runEngineRigAs(t, steps[0], func(r *engineRig) {
					r.next = steps[0].Missed
					for _, step := range steps[:join] {
						r.next += uint64(len(step.Batches))
					}
					for i, step := range steps[join:min(len(steps), join+40)] {
						r.publish(step.Batches...)
						time.Sleep(300 * time.Millisecond) // until the status is published
						if status, _, _ := r.node.Ingest().RankStatus("w", 0); status.Unusable != "" {
							r.t.Fatalf("request %d: %s", join+i, status.Unusable)
						}
					}
				})
			})
		}
	}
}
