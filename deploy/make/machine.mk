.PHONY: test-machine
test-machine: setup ## the image, the systemd unit and the chart under a kubelet, in namespaces; needs root and downloads 2 GB
	@deploy/machine/run.sh
