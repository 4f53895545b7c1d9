OLDEST_ENV ?= bin/.oldest

.PHONY: conformance-oldest
conformance-oldest: build ## check a node against the publishers of vLLM 0.28 and SGLang 0.5.17 (downloads their wheels)
	@chaos/conformance/oldest.sh $(BIN) $(OLDEST_ENV)
