// Command overload checks and measures clusters whose nodes have limited network cards or CPU.
// make overload and make bench NAME=scale-out build and start it (CONTRIBUTING.md).
//
// Nodes have default settings, a tmpfs and GOMAXPROCS=2. A card is a tc tbf with a 50 ms queue, and a CPU share stops
// the process whenever it has used its time. Forty queries per second ask the ready nodes for one worker's latest,
// older or evicted request. A fifth of them have no candidates, so any backlog marks them. A score is exact if it was
// true within the last 2 s, or 3.25 s while a node is down.
//
// The command scale sends completions through a proxy with default settings, which is given only the first node. Its
// queries have all tokens of a prompt. Four further queries per second and node check the scores.
//
// Prompts begin with one system prompt, whose partition is striped. With -own-first-blocks, they spread over all partitions.
//
// The rows of the command check are:
//
//	join-nic, join-cpu  one node gets 1.3 times what its card or CPU share carries for 20 s; three equal nodes join,
//	                    each with at least 0.2 cores
//	join-large          a fourth node joins three unlimited ones; each worker caches a million tokens
//	spread              the same with few events, and 250 to 1,000 short requests per second through a proxy that was given one node
//	rolling             the three nodes of join-large restart one after another
//	restart             four nodes at 60 % of their cards: all workers start at once, and a node is killed and returns
//	stay                one node stays at 1.3 times its card for 40 s
//	all-full            four nodes get 1.3 times what their cards carry for 80 s
//	balance             four unlimited nodes without replay; a tenth of the workers, on one node, send half of the events
//	slow-nic, slow-cpu  four nodes at 40 % of their cards; one card drops to a fifth, or one node to 2 % of a core,
//	                    until five minutes after the recovery
//	slow-stops          the same at 0.4 % of that load, with one node that runs for 2 ms of every 200
//	slow-next           one card is slow, and ten seconds after its repair another
//	slow-flap           a card turns slow again while its node returns
//	slow-two            two cards of five are slow at once
//	slow-leave          a node with a slow card leaves
//	disk-leader         the leader's fsync hangs while a worker registers
//	clocks              at a tenth of the load, the engines' clocks are slewed by 10 % and stepped
//
// In the rows at peak load, three nodes with one thread each share one core, and everything else has the others.
// 2,000 workers store 600 short prompts per second below one system prompt. Queries ask for all workers through the
// routers' client, and do not wait for each other. The capacity is the highest rate at which 99 % of the responses are
// complete, in the same run. It is that of the best step of 2 s, which makes the rows harder than a rate that lasts.
//
//	peak-kill           a node is killed almost without queries, and again at a quarter and at half of the capacity
//	marked-cost         the CPU of a query before and after two nodes are killed
//	surge               twice the capacity for a minute
//	surge-threads-N     the same rate with N threads per node; it runs after surge
//	surge-patient       a quarter of the capacity, beside 64 clients that repeat queries of 256,000 tokens and wait 30 s
//	surge-probes        surge-json beside four busy loops and a kubelet's probes
//	surge-retries       surge from a client that repeats failed queries, as the routers of 0.9 do
//	surge-json          surge from a plain HTTP client
//	surge-stall         surge-json, beginning 5 s after a stall of a follower under the same load
//	surge-small         one node with a tenth of a core, or -quota, and a tenth of the fleet; JSON clients send a failed
//	                    query three times, beside a kubelet's probes and ten well-behaved queries per second
//	surge-reconnects    the same with a new connection for every attempt
//	surge-kill          a node is killed during the surge
//	surge-proxy         the nodes have the CPU for a third of a real proxy's requests
//	surge-dynamo        the same with a query server, and nine tenths of the workers idle under Dynamo
//
// A row whose name ends in -leader impairs the leader, and one that ends in -noreplay has no replay endpoints.
//
// A run fails on these checks:
//
//	recovery    a score is wrong or marked, or a query fails, 60 s after the event; 30 s with one slow node,
//	            and 100 s if that has no replay
//	exact       replaces recovery in join-cpu: from 60 s on, fewer than 97 % of the responses are exact and unmarked
//	rest        replaces balance in join-cpu: after 180 s, streams or replicas still move
//	marks       a wrong score is not marked
//	unmarked    fewer than 99 % of the responses are unmarked while a node stays slow
//	return      after its limit has ended, a score is wrong, or that node lacks its share for 10 minutes
//	quarantine  a node that is not slow is quarantined
//	clocks      a clock causes a mark
//	current     in the row stay, fewer than half of the workers always score exactly after the first 10 s
//	balance     after 120 s, streams or replicas still move, or a node's event load is 20 % off its share
//	spread      in that row, the busiest node has over 1.25 times the mean CPU, before or after the join
//	queries     a query fails while a fourth node joins, or in a rolling restart
//	cleared     a worker is cleared, except in the rows restart, stay and all-full
//	deaths      a running node is reported as dead or stuck, except for a hung disk
//	replays     engines replay twice the missed bytes, without the first batch of each replay
//	memory      a node's peak exceeds 640 MiB plus 100 bytes per block of the fleet
//	load        the fleet publishes less than 95 % of the load (also machine); lower -parallel or -mbit
//
// The rows at peak load also fail on these:
//
//	recovery    responses are incomplete for 3 times as long as without queries (4.5 times at half of the capacity),
//	            for 5 s after a surge, or in surge-kill for a minute
//	scored      fewer than 90 % of the queries get scores during a failover at a quarter of the capacity, or beside
//	            patient or retrying clients
//	threads     4 threads give under 0.7 of one thread's complete responses, 2 % marked ones, or a critical status;
//	            64 threads give under 0.4
//	probes      two readiness probes of a node fail in a row
//	cost        a marked query takes 1.5 times the CPU of a complete one
//	goodput     complete responses in a surge are below 70 % of the capacity, or 40 % with plain HTTP clients;
//	            surge-retries only reports them
//	paused      a surge pauses a stream
//	elections   it causes an election
//	status      status does not name the queries, or blames the network
//	requests    a request to a router fails, or half of them wait for a timeout
//
// With -quick, a surge lasts for 20 s.
//
// If the fleet itself stalls for 50 ms, a matching share of that second's marks is excused. Such a second does not
// count as recovered either.
//
// Most rows need about 0.6 cores, and fail if other rows take those. The rows at peak load and a few more run
// alone, and need an idle machine with two cores.
// Two checks can fail on fast cores:
//
//   - slow-cpu and slow-cpu-leader allow 1 % of marked responses. If the slow node keeps up with its replicas, it gets
//     streams on trial, which marks 1.1 to 1.7 % with 500 workers.
//   - surge-retries allows 5 s for the recovery, while its load fills its own core.
//
// The surges can fail on slow or unsteady cores, where the clients fill their own core and the capacity differs by half
// between runs. Compare such a row with the previous release, through -binary.
// surge-small has little margin: its queries cost only about seven times as much as accepting and closing a connection.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

func main() {
	rig.ServeHub(serveJob)
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "overload:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	commands := map[string]func(*bench.Scenario, []string){"check": check, "scale": scale}
	if len(args) == 0 || commands[args[0]] == nil {
		return errors.New("expected the command check or scale; add -help for its flags")
	}
	return bench.Run(ctx, func(s *bench.Scenario) { commands[args[0]](s, args[1:]) })
}
