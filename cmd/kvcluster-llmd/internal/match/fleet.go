package match

import (
	"cmp"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/api"
)

// Address is an endpoint of llm-d, and the host and port of a serving URL.
type Address struct{ Host, Port string }

// server is the ranks behind one address.
type server struct {
	worker    api.ID
	model     string
	blockSize int
	draining  bool
	ranks     []uint32
	pool      []api.RankID // the ranks of the pool that it uses
	presumed  bool         // no registration names that pool
	hybrid    atomic.Bool  // the index has reported blocks without a checkpoint
}

// fleet is an immutable view of the registered workers.
type fleet struct {
	servers    map[Address]*server
	numberings sync.Map // a cache: model to *numbering
}

func newFleet(workers []api.Worker, group string) *fleet {
	f := &fleet{servers: map[Address]*server{}}
	group = cmp.Or(group, "default")
	pools := poolRanks(workers, group)
	presumed := presumedPools(workers, group)
	for _, w := range workers {
		if w.Group != group || w.BlockSize == 0 { // older nodes list all groups
			continue
		}
		for key, l := range w.Listeners {
			rank, badRank := strconv.ParseUint(key, 10, 32)
			u, badURL := api.ParseServingURL(l.ServingURL)
			if badRank != nil || badURL != nil {
				continue
			}
			at := Address{u.Hostname(), u.Port()}
			if at.Port == "" {
				at.Port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
			}
			s := f.servers[at]
			// A new pod can get the address of one that is still registered, and drained.
			if s == nil || s.draining && !w.Draining {
				s = &server{worker: w.Instance, model: w.Model, blockSize: int(w.BlockSize), draining: w.Draining}
				s.pool = pools[workerOfModel{w.Model, w.Pool()}]
				if w.Pool() == "" && presumed[w.Model] != "" {
					s.pool = pools[workerOfModel{w.Model, presumed[w.Model]}]
					s.presumed = true
				}
				f.servers[at] = s
			}
			if s.worker == w.Instance && s.model == w.Model {
				s.ranks = append(s.ranks, uint32(rank))
			}
		}
	}
	return f
}

// workerOfModel is a worker in the index, where the workers of two models may have one ID.
type workerOfModel struct {
	model string
	id    api.ID
}

// poolRanks returns the ranks of each pool.
func poolRanks(workers []api.Worker, group string) map[workerOfModel][]api.RankID {
	pools := map[workerOfModel][]api.RankID{}
	for _, w := range workers {
		if w.Group != group || !w.IsPool() || w.Instance == api.NoPool {
			continue
		}
		pool := workerOfModel{w.Model, w.Instance}
		for key, l := range w.Listeners {
			// The index keeps the score of an unreachable master for a while.
			dead := (l.Status == "pending" || l.Status == "failed") && l.LastError != ""
			if rank, err := strconv.ParseUint(key, 10, 32); err == nil && !dead {
				pools[pool] = append(pools[pool], api.RankID{Instance: w.Instance, Rank: uint32(rank)})
			}
		}
	}
	return pools
}

// presumedPools returns the pool of each model that has only one, unless an engine names any. The others have "".
func presumedPools(workers []api.Worker, group string) map[string]api.ID {
	pools := map[string]api.ID{}
	for _, w := range workers {
		_, seen := pools[w.Model]
		switch {
		case w.Group != group:
		case w.IsPool() && !seen:
			pools[w.Model] = w.Instance
		case w.IsPool(), w.Pool() != "" && w.Pool() != api.NoPool:
			pools[w.Model] = ""
		}
	}
	return pools
}

// numbering inverts a rank table. It is immutable.
type numbering struct {
	table   *api.RankTable
	numbers map[api.RankID]int
}

// scores is one response of the index. The zero value has no matches.
type scores struct {
	numbers  map[api.RankID]int
	runs     []api.Run
	prefixes []api.Prefixes // of each run; nil from nodes before 0.9
}

func (f *fleet) scores(model string, found *api.RankScores) scores {
	if last, ok := f.numberings.Load(model); ok && last.(*numbering).table == found.Table {
		return scores{last.(*numbering).numbers, found.Runs, found.Prefixes}
	}
	n := &numbering{found.Table, make(map[api.RankID]int, len(found.Table.Ranks))}
	for number, id := range found.Table.Ranks {
		n.numbers[id] = number
	}
	f.numberings.Store(model, n)
	return scores{n.numbers, found.Runs, found.Prefixes}
}

// addTo adds a server's blocks to m. llm-d cannot choose among the ranks behind one address, so
// their mean is what a request can expect. Each continues in the pool where its own cache ends.
func (s scores) addTo(m *Match, of *server) {
	var sum api.Tiers
	var junction, host, storage, withoutPool uint64
	var pool api.Tiers
	for _, id := range of.pool {
		held, _ := s.rank(id)
		pool.CPU = max(pool.CPU, held.CPU)
		pool.Disk = max(pool.Disk, held.Disk)
	}
	for _, rank := range of.ranks {
		tiers, own := s.rank(api.RankID{Instance: of.worker, Rank: rank})
		withoutPool += tiers.Disk
		tiers.CPU = max(tiers.CPU, pool.CPU)
		tiers.Disk = max(tiers.Disk, pool.Disk)
		sum.GPU += tiers.GPU
		sum.CPU += tiers.CPU
		sum.Disk += tiers.Disk
		junction += max(own.FullAttention, tiers.Disk)
		host += own.CPU
		storage += max(own.Disk, own.External)
		if own.FullAttention > tiers.GPU {
			of.hybrid.Store(true)
		}
	}
	blocks := func(tokens uint64) int { return int(tokens / uint64(len(of.ranks)*of.blockSize)) }
	m.GPU += blocks(sum.GPU)
	m.CPU += blocks(sum.CPU)
	m.Disk += blocks(sum.Disk)
	m.Pending += blocks(junction) - blocks(sum.Disk)
	m.Host += blocks(host)
	m.Storage += blocks(storage)
	if of.presumed {
		m.Presumed += blocks(sum.Disk) - blocks(withoutPool)
	} else {
		m.Pool += int(pool.Disk) / of.blockSize
	}
}

// rank returns what one rank holds. Without prefixes, a lower tier shows only where it extends the match.
func (s scores) rank(id api.RankID) (tiers api.Tiers, own api.Prefixes) {
	number, ok := s.numbers[id]
	i := sort.Search(len(s.runs), func(i int) bool { return s.runs[i].End > number })
	if !ok || i == len(s.runs) || s.runs[i].First > number {
		return tiers, own
	}
	tiers = s.runs[i].Tiers
	if s.prefixes != nil {
		return tiers, s.prefixes[i]
	}
	if tiers.CPU > tiers.GPU {
		own.CPU = tiers.CPU
	}
	if tiers.Disk > tiers.CPU {
		own.Disk = tiers.Disk
	}
	return tiers, own
}
