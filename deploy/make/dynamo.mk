DYNAMO_TEST = deploy/dynamo.sh $(BIN)

.PHONY: test-dynamo dynamo-record dynamo-stack
test-dynamo: build dynamo-stack ## kvcluster dynamo with Dynamo's own frontend, indexer, mockers and vLLM workers; installs them, etcd and a Kubernetes API server (8 GB)
	@chaos/engines/install-dynamo.sh bin/.dynamo-vllm
	@$(DYNAMO_TEST) $(DYNAMO_ARGS)

# A minute includes all periodic work, except the snapshot that comes every five.
SERVED_ROWS ?= served16,served1
.PHONY: bench-served
bench-served: build dynamo-stack ## one process and three nodes beside Dynamo's served indexer, a trivial server, and the binary BASELINE if set; SERVED_ROWS selects rows, PEER_ARGS adds flags
	$(IN_NAMESPACE) $(BIN) bench peer --only $(SERVED_ROWS) --repeat 3 --window 1m --out bench-out $(addprefix --baseline ,$(BASELINE)) $(DYNAMO) $(PEER_ARGS)

dynamo-record: build dynamo-stack ## record the bytes of Dynamo that make test checks again
	@$(DYNAMO_TEST) -test.run Recording -record $(abspath transport/dynamo/testdata/recording.json)

# ai-dynamo is installed without its dependencies, one of which downloads from another index. These are what it imports.
dynamo-stack: dynamo
	@deploy/venv.sh bin/.dynamo --no-warn-conflicts aiohttp certifi 'kubernetes<33' msgspec prometheus-client pyzmq 'redis<9' tqdm transformers \
		typing-extensions zstandard uvloop
