//go:build ondemand

package misses

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// No trace repeats text after another prefix, so sketches must find no change in it.
func TestPublicTracesAreNoRewrittenHistory(t *testing.T) {
	for name, read := range traceReaders {
		t.Run(name, func(t *testing.T) {
			requests := read(t, filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), name+".jsonl"))
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 3)
				f := s.add("m", newFleet(4, 15_000))
				began := time.Now()
				for i, r := range requests[:min(len(requests), 1000)] {
					time.Sleep(time.Until(began.Add(r.at)))
					f.reply = r.reply
					s.query("m", r.prompt, func(q *Query) { q.Tokens = tokensOfBlocks(r.prompt) })
					if i%250 != 249 {
						continue
					}
					m := s.find("m")
					t.Logf("%.3f changed, and up to %.3f more: %s", m.Outcomes.ChangedPrefix, m.MaybeChanged, m.Advice)
					if m.Outcomes.ChangedPrefix > almostNone || m.MaybeChanged > tolerance || m.Cause == api.CauseChangedPrefix {
						t.Errorf("%+v", m)
					}
				}
			})
		})
	}
}

// tokensOfBlocks gives equal blocks in a row different tokens, because a trace repeats one token for each of its IDs.
func tokensOfBlocks(hashes []uint64) (tokens []uint32) {
	for i, hash := range hashes {
		random := rand.NewPCG(hash, uint64(i))
		for range blockSize {
			tokens = append(tokens, uint32(random.Uint64()%100_000))
		}
	}
	return tokens
}
