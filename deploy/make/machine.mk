.PHONY: test-machine
test-machine: setup ## the image, the systemd unit and the chart under a kubelet, in namespaces; needs root and downloads 2 GB
	@deploy/machine/run.sh

IMAGE ?= kvcluster
.PHONY: test-image
test-image: ## build IMAGE with Docker or buildah, and run the smoke test in it; STAND_INS=1 needs no container registry
	@deploy/image.sh $(if $(filter 1,$(STAND_INS)),--stand-ins) '$(IMAGE)'
