// Package driver runs the benchmarks that need nodes. A benchmark is a bench.Scenario, whose steps are the methods of
// these types. A failed step ends it, and everything that it has started is then released.
//
//	Cluster    Start: local processes, on loopback or with Limits in network namespaces
//	           Connect: given addresses, with tokens and TLS
//	Fleet      Cluster.OpenFleet: paced workers (pacedfleet), with registration, markers and a check of their scores
//	Traffic    Fleet.Play: events and checked queries in an open loop, recorded as a Timeline of one Sample per second
//	Recording  Cluster.OpenTape: recorded engines (workload), for work that must have the same bytes in every run
//	Router     Cluster.StartRouter: a proxy or picker process, and requests through it
//
// This scenario measures a running cluster. It starts no process.
//
//	err := bench.Run(ctx, func(s *bench.Scenario) {
//		c := driver.Connect(s, "a:8090,b:8090", client.Options{Token: token, TLS: trust})
//		f := c.OpenFleet(pacedfleet.Config{
//			Workers: 64, PromptBlocks: 850, Capacity: 8192, Libzmq: true, Replay: true,
//			Model: "load-7f3a", RoutingGroup: "load-7f3a", IDPrefix: "load-7f3a-", Host: "0.0.0.0", Advertise: "10.0.0.5",
//		})
//		f.Load() // optional: begin with full caches
//		t := f.Play(os.Stderr)
//		load := driver.Load{Mbit: t.Shape.MbitOf(20), Probes: 10, Demand: 200, Client: t.RoutersClient(), Bound: 2 * time.Second}
//		t.SetLoad(load)
//		phase := t.Run(10)
//		fmt.Println(phase.Scores().WrongUnmarked, phase.Served(load.Demand), phase.Pace())
//	}) // the workers are unregistered, also if ctx was cancelled
//
// # Queries
//
// A score is exact if it was true within Load.Bound. Load.Probes ask for one worker and count in Sample.Scores. Load.Demand
// asks for all workers through a Client, and counts in Sample.Demand. A wrong score without a mark counts as WrongUnmarked in both
// cases, and the scenario decides what follows from that. Timeline.Pace, Sample.Stall and Sample.FleetCores show
// whether the generator was the limit.
//
// Traffic.HighestDemand and HighestLoad search for a capacity, and Timeline.Chart draws a run.
//
// # Rest
//
// Cluster.AwaitRestBy is the one wait for rest. AwaitRest uses it for a balanced and stable shard map, and Traffic.RunToRest
// for steady scores while the timeline goes on.
// Every wait has a limit, and fails at once if a process has exited.
//
// # Faults
//
// Local clusters take faults: Kill, Terminate, Traffic.Stop, Freeze, Leave, LimitCPU and StarveCPUOf, and with Limits also
// LimitCardOf and Node.HangDisk. Traffic.Note puts them on the timeline. A restarted node keeps its data and its addresses.
//
// The driver uses only the nodes' flags and HTTP API, so it can run earlier releases.
package driver
