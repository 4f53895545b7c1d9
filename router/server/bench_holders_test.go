package server

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

type treeCluster struct {
	*quietCluster
	index *tree.Index
}

func (c treeCluster) NewSearcher() Searcher {
	return NewLocalSearcher(c.index.NewReader(), func() uint64 { return c.view.Index })
}

// holdersServer serves a real index in which every worker holds the whole prompt.
func holdersServer(b *testing.B, workers int, tokens []uint32) string {
	index, err := tree.Open(tree.Config{Lanes: 1})
	if err != nil {
		b.Fatal(err)
	}
	c := treeCluster{benchRouter(b, workers).cluster.(*quietCluster), index}
	r := New(Config{}, c, slog.New(slog.DiscardHandler))
	group := c.view.Groups()[0].ID
	q := indexer.Query{Group: indexer.GroupID(group), Locals: blockhash.AppendTokens(nil, tokens, 16, blockhash.Seed)}
	q.Partition = indexer.PartitionID(c.layout.Partition(group, q.Locals[0]))
	w := index.NewWriter()
	var frame indexer.FrameBuilder
	for slot := range indexer.Slot(workers) {
		frame.Reset(indexer.Header{Group: q.Group, Partition: q.Partition, Slot: slot, Incarnation: 1, AssignmentEpoch: 1, Sequence: 1})
		locals, engines := frame.Store(indexer.Device, 0, 0, indexer.Parent{Kind: indexer.ParentRoot}, len(q.Locals))
		copy(locals, q.Locals)
		copy(engines, q.Locals)
		if err := w.Write(frame.Frame()); err != nil {
			b.Fatal(err)
		}
	}
	if err := w.Flush(b.Context()); err != nil {
		b.Fatal(err)
	}
	w.Close()
	server := httptest.NewServer(r.Handler())
	b.Cleanup(func() {
		server.Close()
		_, _ = r.Close(), index.Close()
	})
	return server.URL
}

func processCPU(b testing.TB) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkHolders measures a query of 4,096 tokens over loopback HTTP, client included.
func BenchmarkHolders(b *testing.B) {
	tokens := make([]uint32, 4096)
	for i := range tokens {
		tokens[i] = uint32(i * 31)
	}
	for _, c := range []struct {
		format        string
		workers, topK int
	}{{"json", 16, 0}, {"json", 2000, 0}, {"json", 2000, 8}, {"json", 256, 0}, {"msgpack", 256, 0}, {"msgpack", 256, 8}} {
		b.Run(fmt.Sprintf("%s/holders=%d/top_k=%d", c.format, c.workers, c.topK), func(b *testing.B) {
			url, fields := holdersServer(b, c.workers, tokens), map[string]any{"model_name": "m", "block_size": 16, "token_ids": tokens}
			if c.topK > 0 {
				fields["top_k"] = c.topK
			}
			body, err := map[string]func(any) ([]byte, error){"json": json.Marshal, "msgpack": msgpack.Marshal}[c.format](fields)
			if err != nil {
				b.Fatal(err)
			}
			size, began := int64(0), processCPU(b)
			for b.Loop() {
				res, err := http.Post(url+"/query", "application/"+c.format, bytes.NewReader(body))
				if err != nil {
					b.Fatal(err)
				}
				size, _ = io.Copy(io.Discard, res.Body)
				if res.Body.Close(); res.StatusCode != http.StatusOK || size < 500 {
					b.Fatalf("status %d with %d bytes", res.StatusCode, size)
				}
			}
			b.ReportMetric(float64((processCPU(b)-began).Microseconds())/float64(b.N), "cpu-µs/op")
			b.ReportMetric(float64(size), "response-bytes")
		})
	}
}
