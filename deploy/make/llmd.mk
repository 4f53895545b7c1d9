# llm-d's picker with the kvcluster plugin, which is a Go module of its own.
LLMD_MODULE := cmd/kvcluster-llmd
LLMD        := bin/kvcluster-llmd
VLLM_CPU    ?= bin/.vllm-cpu

.PHONY: build-llmd run-llmd lint-llmd test-llmd test-llmd-engines
build-llmd: ## build bin/kvcluster-llmd, llm-d's picker with the kvcluster plugin (about ten CPU-minutes the first time)
	$(GO) build -C $(LLMD_MODULE) -ldflags '-s -w' -o $(abspath $(LLMD)) .

run-llmd: build-llmd $(ENVOY) ## that picker and Envoy in front of the chat engines of make run; LLMD_ARGS='NODE MODEL' selects others
	@deploy/llmd/local.sh $(LLMD) $(ENVOY) $(LLMD_ARGS)

# Only llm-d needs these packages, and they compile about 40 % faster without optimization.
LLMD_ONLY := k8s.io/api k8s.io/apiserver k8s.io/apiextensions-apiserver sigs.k8s.io/controller-runtime github.com/llm-d \
	github.com/google/cel-go github.com/redis $(addprefix k8s.io/client-go/,applyconfigurations informers kubernetes listers)
lint-llmd test-llmd: export GOFLAGS += $(foreach tree,$(LLMD_ONLY),'-gcflags=$(tree)/...=-N -l')
test-llmd: ## test the llm-d plugin, which compiles llm-d
	$(GO) mod tidy -C $(LLMD_MODULE) -diff
	$(GO) test -C $(LLMD_MODULE) ./...

lint-llmd: ## vet and staticcheck on the llm-d plugin, which analyze llm-d too
	GOBIN=$(CURDIR)/bin $(GO) install honnef.co/go/tools/cmd/staticcheck@v0.8.2
	cd $(LLMD_MODULE) && $(GO) vet ./... && $(CURDIR)/bin/staticcheck ./...

test-llmd-engines: build build-llmd $(ENVOY) ## that picker with Envoy, llm-d's sidecar and two CPU vLLMs that transfer KV through NIXL (installs 7 GB, needs 6 GB of memory)
	$(GO) build -C $(LLMD_MODULE) -o $(abspath bin/pd-sidecar) github.com/llm-d/llm-d-router/cmd/pd-sidecar
	@deploy/setup.sh namespaces && chaos/engines/install-cpu.sh $(VLLM_CPU)
	@chaos/engines/llmd.sh $(abspath $(VLLM_CPU)) $(abspath bin/.nixl) --binary $(BIN) --picker $(LLMD) --sidecar bin/pd-sidecar --envoy $(ENVOY)
