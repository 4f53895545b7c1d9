.PHONY: overflow overflow-short
overflow: setup $(if $(filter $(BIN),$(BINARY)),build) ## caches of real size: full nodes, large dumps, bytes per block and restarts; OVERFLOW_ARGS selects rows and sizes
	@$(GO) build -o bin/overflow ./chaos/bench/overflow
	@bin/overflow -binary '$(BINARY)' $(OVERFLOW_ARGS)

overflow-short: OVERFLOW_ARGS = -rows over -formats dynamo -budget 256 -duration 20s -timeout 2m
overflow-short: overflow ## the row of CI: a fleet of 1.3 times what fits in a small budget
