# The stages of make test, test-system and test-long.

# Every package is in exactly one of three groups. Those in virtual time may run at the lowest priority.
ALL_PACKAGES    = $(patsubst $(shell $(GO) list -m)%,.%,$(shell $(GO) list -e -find ./...))
GROUP_virtual  := ./chaos/sim ./chaos/protocol ./cluster/internal/roster ./cluster/internal/transfer
GROUP_e2e      := ./chaos/e2e
GROUP_packages  = $(filter-out $(GROUP_virtual) $(GROUP_e2e),$(ALL_PACKAGES))

SYSTEM := KVCLUSTER_TEST_TIER=system
RACE   := $(GO) test -race -short -timeout 1h

# These stages allocate much and measure no memory, so they collect garbage less often.
verify system-virtual long-virtual test-invariants: export GOGC ?= 400

# These stages have tests in network namespaces.
.PHONY: setup-namespaces
system-e2e system-packages long-e2e long-packages: setup-namespaces
setup-namespaces:
	@deploy/setup.sh chaos

# One more package than cores, because several mostly wait for sockets.
.PHONY: test-quick
test-quick: setup
	$(GO) test -p $$(($$(nproc) + 1)) ./...

# The cache of go test does not see the sources of the binaries that these tests build.
.PHONY: system-virtual system-e2e system-packages
system-virtual system-e2e system-packages: system-%: setup
	@tests=$$($(GO) run ./chaos/internal/systemtests $(GROUP_$*)) && $(SYSTEM) $(GO) test -count=1 -timeout 30m $$tests

# One package at a time, because the benchmarks' short forms keep to real time.
.PHONY: long-virtual long-e2e long-packages long-schedules
long-virtual long-e2e long-packages: long-%: setup
	@$(LONG) $(GO) test -count=1 -p 1 -timeout 2h $(GROUP_$*)

long-schedules: setup
	@deploy/sim.sh 560

# The remaining stages repeat tests of the tiers in another build or set-up.
.PHONY: test-invariants test-cluster
test-invariants: setup ## the index with its internal checks compiled in
	$(SYSTEM) $(GO) test -short -timeout 30m -tags invariants ./indexer/tree ./chaos/differential

test-cluster: setup ## the promise, parity and bad-input tests on three nodes
	KVCLUSTER_TEST_NODES=3 $(LONG) $(GO) test -timeout 30m $(GROUP_e2e) -skip '/^mutant' \
		-run '^Test(Promise|Parity|BadRequests|UnknownFields|AbsurdSizes|UnreachableEndpoint|BoundPortInUse|BlockSizeMismatch|PublisherOf|NoiseOn)'

.PHONY: test-race race-core race-nodes race-virtual race-packages
test-race: race-virtual race-packages ## the concurrent packages under the race detector

# CI runs these two: the lock-free read path with the links, and whole simulated nodes.
race-core: setup
	$(RACE) ./indexer/tree ./cluster/replication/receive ./cluster/search ./cluster/member/... ./transport/link ./transport/zmtp

race-nodes: setup
	$(RACE) -run '^Test(Failovers|Handovers|Striping)$$' ./chaos/sim

race-virtual: setup
	$(SYSTEM) $(RACE) ./chaos/sim

# These packages start no goroutine, or only uninstrumented processes.
SEQUENTIAL := . ./chaos/% ./deploy ./shard% ./indexer/reference ./indexer/event% ./chaos/e2e/compat \
	$(addprefix ./cluster/,replication/wire plan state) ./indexer/translate ./indexer/ingest \
	$(addprefix ./router/routing/,policy scan)
# The other end-to-end tests measure time or memory, or repeat these paths.
race-packages: setup
	@$(SYSTEM) $(RACE) $(filter-out $(SEQUENTIAL),$(GROUP_packages))
	$(SYSTEM) $(RACE) $(GROUP_e2e) -run '^Test(Contract|Promise[16]|BadRequests)'
