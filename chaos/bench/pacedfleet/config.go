package pacedfleet

import (
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// The shape of the traffic.
const (
	Model        = "bench"
	BlockSize    = 16
	SystemTokens = 1024
	// RequestBatches is one batch for the prompt and 24 for decoding.
	RequestBatches = 25
	LargeFactor    = 16
)

// Config sizes a fleet.
type Config struct {
	Workers int
	// PromptBlocks is the mean length of a prompt without the system prompt, at most 32,768 tokens.
	PromptBlocks int
	// Capacity is the blocks of one worker beside the system prompt, at least 2 * PromptBlocks + RequestBatches.
	Capacity int
	// HostCapacity is the blocks of a worker's host tier, which gets a copy of every store. It is 0, or at least Capacity.
	HostCapacity int
	// DiskCapacity is the same for a disk tier. It needs vLLM's format.
	DiskCapacity int
	// Large is the number of workers, from the first, whose prompts and caches are LargeFactor times as large.
	Large int
	// Turns is the requests of one conversation, which ends early if it would outgrow the cache. It excludes probes.
	Turns int
	// OwnFirstBlocks begins every request at the root, so that requests spread over all partitions. No other worker
	// then holds a part of one. Workers still store the system prompt. It excludes Lookahead, and a PageSize below 4,
	// at which first blocks would repeat.
	OwnFirstBlocks bool
	// DoubtEvery registers every so many workers with untracked groups, which is a lasting doubt; 0 = none.
	DoubtEvery int
	Engine
	// Model and RoutingGroup are those of all workers; "" = Model, and the default group. IDPrefix precedes the numbers
	// of their IDs. The engines' HTTP API and Dynamo's format know only the defaults.
	Model, RoutingGroup, IDPrefix string
	// Host is the IP address that the sockets bind; "" = loopback. Advertise, if set, replaces it in registrations.
	Host, Advertise string
	// Serve gives every worker an HTTP API that responds at once.
	Serve bool
	// PageSize is the tokens of a block. It divides SystemTokens; 0 = BlockSize.
	PageSize int
	// Batches is the batches of one request; 0 = RequestBatches.
	Batches int
	// Seed selects the lengths of the prompts and the order of the workers.
	Seed uint64
	// Parts is the number of fleets that play for one cluster, and Part is this one's, from 0. They share no request.
	Part, Parts int
	// Replay gives every worker a replay endpoint, and enables probes. It excludes Dynamo.
	Replay bool
	// Libzmq publishes with vLLM's sockets and high-water marks, so a slow subscriber does not slow the fleet. It also enables probes.
	Libzmq bool
	// Dynamo publishes in the format of Dynamo's event plane. Its ranks serve their latest 1,024 events and their caches.
	// It excludes Libzmq.
	Dynamo bool
}

// SharedTokens returns the tokens at the start of every request that all workers hold.
func (c *Config) SharedTokens() int {
	if c.OwnFirstBlocks {
		return 0
	}
	return SystemTokens
}

// ID returns the instance ID of worker i.
func (c *Config) ID(i int) api.ID { return api.ID(c.IDPrefix) + ID(i) }

// WorkerOf is the inverse of ID.
func (c *Config) WorkerOf(id api.ID) (i int, ok bool) {
	number, err := strconv.Atoi(strings.TrimPrefix(string(id), c.IDPrefix))
	return number - 1, err == nil && 1 <= number && number <= c.Workers
}

// Query asks for the scores of all workers.
func (c *Config) Query(tokens []uint32) client.Query {
	return client.Query{Model: c.Model, Group: c.RoutingGroup, Tokens: tokens}
}

// QueryFor asks for the score of worker i, by hashes if those are shorter.
func (c *Config) QueryFor(i int, tokens []uint32) client.Query {
	q := c.Query(tokens)
	q.Candidates = []api.ID{c.ID(i)}
	if c.PageSize > 2 {
		q.Tokens, q.Hashes = nil, c.Hashes(tokens)
	}
	return q
}

// Hashes returns the local hashes of a prompt.
func (c *Config) Hashes(tokens []uint32) []uint64 {
	return blockhash.Content{Tokens: tokens, BlockSize: c.PageSize, Window: c.PageSize}.AppendLocals(nil, blockhash.Seed)
}

// RequestRate estimates the requests per second that cause a load, in Mbit/s of events.
func (c *Config) RequestRate(mbit float64) float64 {
	return mbit * 1e6 / 8 / float64(c.PromptBlocks*BlockBytes(c.PageSize))
}

// MbitOf is the inverse of RequestRate.
func (c *Config) MbitOf(requests float64) float64 { return requests / c.RequestRate(1) }

// Engine has the features of the workers' engines, which need vLLM's format. Of the right scores, NewCases takes all
// of them into account, and Conversations the Group.
type Engine struct {
	Group StateGroup
	// Chunk is the blocks that lower tiers store as a unit; 0 = single blocks. It excludes Group, and divides
	// the system prompt and the capacities.
	Chunk int
	// Images gives every request an image at its start, and further ones at regular distances.
	Images bool
	// Lookahead is the tokens after a block that its hash covers, at most PageSize. All requests then begin with the same ones.
	Lookahead int
	// Adapter names the LoRA adapter of all prompts.
	Adapter string
}
