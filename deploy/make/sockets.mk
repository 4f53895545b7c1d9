.PHONY: test-sockets
test-sockets: $(if $(filter $(BIN),$(BINARY)),build) ## the threads and pages of one node per socket, on an emulated host with two; installs qemu
	@deploy/sockets.sh '$(BINARY)'
