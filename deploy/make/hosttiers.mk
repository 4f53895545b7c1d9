TIERS_ENV ?= bin/.tiers
TIERS     ?= lmcache-process lmcache-server mooncake mooncake-full mooncake-shared

# LMCache does not run on the vLLM of ENGINES_ENV.
tiers_python = $(abspath $(if $(filter mooncake%,$1),$(ENGINES_ENV),$(VLLM_CPU)))
run_tiers = failed=0; $(foreach tier,$(TIERS),chaos/engines/tiers/run.sh $(call tiers_python,$(tier)) $(abspath $(TIERS_ENV)) $(tier) $1 || failed=1;) exit $$failed

.PHONY: engines-tiers engines-tiers-record engines-tiers-install
engines-tiers: build engines-tiers-install ## compare scores with LMCache's and Mooncake's own lookups, also after faults; TIERS selects set-ups (installs 14 GB)
	@$(call run_tiers,--binary $(BIN))

engines-tiers-record: engines-tiers-install ## record the streams that make test replays from LMCache and Mooncake again
	@$(call run_tiers,--record chaos/engines/recorded/testdata)

engines-tiers-install:
	@deploy/setup.sh namespaces && deploy/setup.sh mooncake
	@$(if $(filter mooncake%,$(TIERS)),chaos/engines/install.sh $(ENGINES_ENV))
	@$(if $(filter-out mooncake%,$(TIERS)),chaos/engines/install-cpu.sh $(VLLM_CPU))
	@chaos/engines/tiers/install.sh $(call tiers_python,$(firstword $(TIERS))) $(abspath $(TIERS_ENV))
