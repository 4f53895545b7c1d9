package limited

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

// RoutersClient returns the Go client with the options of the proxy and the picker.
func (c *Cluster) RoutersClient() (Client, error) {
	index, err := client.NewWithOptions(c.addresses(), client.Options{
		Timeout:    RouterTimeout,
		Spread:     true,
		HashBlocks: prompthash.Blocks,
		Logger:     slog.New(slog.DiscardHandler),
	})
	return func(ctx context.Context, tokens []uint32, worker api.ID) (Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*RouterTimeout)
		defer cancel()
		scores, err := index.QueryRanks(ctx, client.Query{Model: pacedfleet.Model, Tokens: tokens, Prefixes: true})
		if err != nil {
			return Reply{}, err
		}
		return replyOf(scores, worker), nil
	}, err
}

func replyOf(scores *api.RankScores, worker api.ID) Reply {
	r := Reply{Marked: scores.Partial || scores.Stale}
	r.Scored = len(scores.Runs) > 0 || !r.Marked
	place, _ := slices.BinarySearchFunc(scores.Table.Ranks, worker, func(rank api.RankID, id api.ID) int { return cmp.Compare(rank.Instance, id) })
	for _, run := range scores.Runs {
		if run.First <= place && place < run.End {
			r.Score = int(run.GPU)
		}
	}
	return r
}

// RetryingClient behaves like a router of release 0.9 that was given one address. It states no timeout, and sends
// a query that fails to two more nodes.
func (c *Cluster) RetryingClient() (Client, error) {
	const attempts = 3
	nodes := c.newPlainHTTP()
	var known atomic.Pointer[api.RankTable]
	known.Store(new(api.RankTable))
	fields := fmt.Sprintf(`{"model_name":%q,"prefixes":true}`, pacedfleet.Model)
	return func(_ context.Context, tokens []uint32, worker api.ID) (reply Reply, err error) {
		body := append(binary.LittleEndian.AppendUint32(nil, uint32(len(fields))), fields...)
		for _, hash := range c.hashes(tokens) {
			body = binary.LittleEndian.AppendUint64(body, hash)
		}
		table := known.Load()
		header := fmt.Sprintf("Content-Type: %s\r\nAccept: %s\r\n%s: %d\r\n", api.PackedQuery, api.CompactScores, api.RankTableHeader, table.ID)
		began := time.Now()
		for range attempts {
			err = nodes.query(header, body, func(_ http.Header, response []byte) error {
				scores, err := api.ParseCompactScores(response, table)
				if err == nil {
					known.Store(scores.Table)
					reply = replyOf(scores, worker)
				}
				return err
			})
			if err == nil || time.Since(began) >= 2*RouterTimeout {
				break
			}
		}
		return reply, err
	}, nil
}

// JSONClient sends and receives JSON, and knows nothing else about kvcluster.
func (c *Cluster) JSONClient() (Client, error) {
	nodes := c.newPlainHTTP()
	return func(_ context.Context, tokens []uint32, worker api.ID) (reply Reply, err error) {
		body := []byte(`{"model_name":"` + pacedfleet.Model + `","block_hashes":[`)
		for _, hash := range c.hashes(tokens) {
			body = append(strconv.AppendUint(body, hash, 10), ',')
		}
		body = append(body[:len(body)-1], "]}"...)
		err = nodes.query("Content-Type: application/json\r\n", body, func(h http.Header, response []byte) error {
			reply = Reply{Scored: true, Marked: h.Get("X-Kvcluster-Partial")+h.Get("X-Kvcluster-Stale") != ""}
			// Decoding all of it would cost the load more than the query costs the nodes.
			_, rest, _ := bytes.Cut(response, []byte(`"`+worker+`":{"0":`))
			digits, _, _ := bytes.Cut(rest, []byte("}"))
			reply.Score, _ = strconv.Atoi(string(digits)) // a worker that is not listed scores 0
			return nil
		})
		return reply, err
	}, nil
}

func (c *Cluster) hashes(tokens []uint32) []uint64 {
	return blockhash.AppendTokens(nil, tokens, c.PageSize, blockhash.NamespaceSeed("", ""))
}
