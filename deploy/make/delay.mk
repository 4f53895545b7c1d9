.PHONY: bench-delay
bench-delay: build ## time to first byte, API CPU and reuse of agent conversations on vLLM, beside direct requests and smg; DELAY_ARGS selects parts (installs 7 GB)
	@deploy/setup.sh namespaces && chaos/engines/install.sh $(ENGINES_ENV) && deploy/venv.sh bin/.routers smg==1.13.0
	@deploy/venv.sh $(ENGINES_ENV) --no-deps trl==1.20.0
	@chaos/engines/delay.sh $(abspath $(ENGINES_ENV)) --binary $(BIN) --smg bin/.routers/bin/smg $(DELAY_ARGS)

.PHONY: bench-streams
bench-streams: build $(ENVOY) ## CPU per streamed request and per long follow-up of the proxy, the picker with Envoy, and smg (6 minutes)
	@deploy/setup.sh namespaces && deploy/venv.sh bin/.routers smg==1.13.0
	$(IN_NAMESPACE) $(BIN) bench streams $(STREAMS_ARGS)
