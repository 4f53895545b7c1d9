DYNAMO_TEST = deploy/dynamo.sh $(BIN)

.PHONY: test-dynamo dynamo-record dynamo-stack
test-dynamo: build dynamo-stack ## kvcluster dynamo with Dynamo's own frontend, indexer, mockers and vLLM workers; installs them, etcd and a Kubernetes API server (8 GB)
	@chaos/engines/install-dynamo.sh bin/.dynamo-vllm
	@$(DYNAMO_TEST) $(DYNAMO_ARGS)

dynamo-record: build dynamo-stack ## record the bytes of Dynamo that make test checks again
	@$(DYNAMO_TEST) -test.run Recording -record $(abspath transport/dynamo/testdata/recording.json)

# ai-dynamo, the Python package, has no release for the latest runtime.
# It is installed without its dependencies, one of which downloads from another index. These are what it imports.
dynamo-stack:
	@deploy/setup.sh namespaces
	@deploy/venv.sh bin/.dynamo --no-warn-conflicts ai-dynamo-runtime==1.8.0 && deploy/venv.sh bin/.dynamo --no-deps ai-dynamo==1.6.1
	@deploy/venv.sh bin/.dynamo --no-warn-conflicts aiohttp certifi 'kubernetes<33' msgspec prometheus-client pyzmq 'redis<9' tqdm transformers \
		typing-extensions zstandard uvloop
