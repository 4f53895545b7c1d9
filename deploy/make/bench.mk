# make bench NAME=realtime ARGS='--only one' runs a benchmark, and installs what it needs. BASELINE names another
# kvcluster binary to compare with. Charts and figures go to bench-out/. Each NAME is a rule bench.NAME below.

KVBENCH       := bin/kvbench --binary $(BIN)
WITH_BASELINE  = $(addprefix --baseline ,$(BASELINE))
WITH_TRACE     = $(addprefix --trace ,$(wildcard $(TRACES)/conversation_trace.jsonl))
WITH_SESSIONS  = $(addprefix --sessions ,$(wildcard $(TRACES)/coding_sessions.jsonl))
WITH_DYNAMO   := --python bin/.dynamo/bin/python
WITH_CHAIN    := --chain bin/.chain/release/chain-oplist

.PHONY: bench kvbench chain-index smg-router
bench: ## the benchmark NAME with the flags ARGS; without NAME, list them
ifeq ($(NAME),)
	@sed -n 's/^bench\.\([a-z-]*\):.*# \(.*\)/\1|\2/p' deploy/make/bench.mk | awk -F'|' '{ printf "  make bench NAME=%-14s %s\n", $$1, $$2 }'
else
	@$(MAKE) --no-print-directory bench.$(NAME)
endif

bench.%:
	$(error unknown benchmark "$*"; make bench lists the names)

bench.oplist: kvbench # the index on the common op list, beside a plain index of Go maps
	$(KVBENCH) oplist $(WITH_TRACE) $(ARGS)

bench.index: kvbench # the index on known work: op list, replay windows, shapes
	$(KVBENCH) index --traces $(TRACES) --out bench-out $(ARGS)

bench.realtime: kvbench # 2,000 workers in real time through nodes, proxy and picker
	$(KVBENCH) realtime --out bench-out $(WITH_BASELINE) $(ARGS)

bench.release: kvbench # ingest CPU, query CPU and query latency beside BASELINE; the rows models and queries need none
	$(KVBENCH) release $(WITH_BASELINE) $(WITH_TRACE) $(ARGS)

bench.fleet: kvbench # registration, idle CPU, scrapes and failover with 200 and 2,000 workers
	$(KVBENCH) fleet $(WITH_BASELINE) $(ARGS)

bench.size: kvbench # failover time, restart time and peak memory with 10 and 100 million blocks (8 GiB, 8 minutes)
	$(KVBENCH) size $(ARGS)

bench.scale: kvbench # CPU of one node over that of the busiest of 8 and 32, with slowed clocks (15 minutes)
	@$(GO) run ./chaos/internal/slowclock/build . bin/kvcluster-slowed
	$(KVBENCH) scale $(WITH_TRACE) --out bench-out $(ARGS)

bench.scale-out: overload-runner # the highest real-time load of 1 to 8 nodes with limited bandwidth
	@bin/overload scale -binary '$(BINARY)' $(ARGS)

bench.chain: kvbench chain-index # the index beside smg's chain index on three op lists (installs Rust; 2 minutes)
	$(KVBENCH) peer $(WITH_CHAIN) $(WITH_TRACE) $(WITH_SESSIONS) --out bench-out --repeat 15 $(ARGS)

bench.peer: kvbench dynamo-stack # kvcluster beside Dynamo's standalone and served indexers (installs Dynamo)
	$(IN_NAMESPACE) $(KVBENCH) peer $(WITH_DYNAMO) $(WITH_TRACE) --out bench-out $(WITH_BASELINE) $(ARGS)

bench.goodput: build # each routing policy's highest load within latency targets, on simulated engines
	$(BIN) bench goodput --traces $(TRACES) --out bench-out $(ARGS)

bench.streams: kvbench smg-router $(ENVOY) # CPU per streamed request of the proxy, the picker with Envoy, and smg (6 minutes)
	$(IN_NAMESPACE) $(KVBENCH) streams $(ARGS)

bench.queue: kvbench # chat beside a batch, tenants' shares and a killed engine, through real proxies (5 minutes; 8 with BASELINE)
	$(KVBENCH) queue --parallel 6 $(WITH_BASELINE) $(ARGS)

bench.queue-vllm: kvbench # the same in front of vLLM servers without a model (installs 7 GB; 35 minutes)
	@chaos/engines/install.sh $(ENGINES_ENV)
	$(KVBENCH) queue --vllm $(ENGINES_ENV) $(ARGS)

bench.delay: build smg-router # time to first byte and API CPU on vLLM, beside direct requests and smg (installs 7 GB)
	@chaos/engines/install.sh $(ENGINES_ENV) && deploy/venv.sh $(ENGINES_ENV) --no-deps trl==1.20.0
	@chaos/engines/delay.sh $(abspath $(ENGINES_ENV)) --binary $(BIN) --smg bin/.routers/bin/smg $(ARGS)

bench.llmd: build build-llmd $(ENVOY) # llm-d's picker with its own index and with the plugin
	@deploy/setup.sh namespaces
	$(GO) test -tags ondemand -c -o bin/llmd.test ./chaos/e2e/llmd
	$(IN_NAMESPACE) bin/llmd.test -test.v -test.parallel 2 -kvcluster $(abspath $(BIN)) -picker $(abspath $(LLMD)) -envoy $(abspath $(ENVOY)) -traces $(TRACES) $(ARGS)

INFERENCE_SIM_MODULE := github.com/llm-d/llm-d-inference-sim@v0.10.2
INFERENCE_SIM        := bin/llm-d-inference-sim

bench.inference-sim: build $(INFERENCE_SIM) # the proxy and least requests in front of llm-d-inference-sim
	@deploy/setup.sh namespaces
	$(GO) test -tags ondemand -c -o bin/inferencesim.test ./chaos/e2e/inferencesim
	$(IN_NAMESPACE) bin/inferencesim.test -test.v -simulator $(INFERENCE_SIM) -kvcluster $(BIN) $(addprefix -baseline ,$(BASELINE)) $(ARGS)

kvbench: build
	@$(GO) build -o bin/kvbench ./chaos/bench/kvbench

chain-index:
	@deploy/setup.sh rust
	@cargo build --locked --release --manifest-path chaos/oplist/chain/Cargo.toml --target-dir bin/.chain

smg-router:
	@deploy/setup.sh namespaces && deploy/venv.sh bin/.routers smg==1.13.0

# The simulator is built in its own module, whose go.sum pins the dependencies.
$(INFERENCE_SIM):
	cd / && $(GO) mod download $(INFERENCE_SIM_MODULE)
	$(GO) build -C "$$($(GO) env GOMODCACHE)/$(INFERENCE_SIM_MODULE)" -o $(abspath $@) ./cmd/llm-d-inference-sim
