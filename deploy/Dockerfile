# Build with the repository as context:
#
#	docker build -f deploy/Dockerfile -t kvcluster .
#
# The image has the binary, its ZeroMQ library, the public CA certificates and the files that the
# manual's commands read. It runs without root.
# A cluster member needs --data /var/lib/kvcluster and --key-file.
FROM golang:1.27.5-trixie AS build
RUN apt-get update && apt-get install -y --no-install-recommends libzmq3-dev pkg-config && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION
RUN go build -trimpath -ldflags "-s -w ${VERSION:+-X main.version=$VERSION}" -o /kvcluster ./cmd/kvcluster
RUN deploy/dist/files.sh /share

FROM debian:trixie-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates libzmq5 && rm -rf /var/lib/apt/lists/* \
	&& groupadd --system --gid 65532 kvcluster \
	&& useradd --system --uid 65532 --gid kvcluster --no-create-home --shell /usr/sbin/nologin kvcluster \
	&& install -d -o kvcluster -g kvcluster -m 0750 /var/lib/kvcluster
COPY --from=build /kvcluster /usr/local/bin/kvcluster
COPY --from=build /share /usr/share/kvcluster
COPY LICENSE /usr/share/doc/kvcluster/LICENSE
USER kvcluster
# A node without --key-file generates its key below HOME, where kvcluster token finds it.
ENV HOME=/var/lib/kvcluster
VOLUME /var/lib/kvcluster
# HTTP; gossip (TCP and UDP), Raft, links between nodes.
EXPOSE 8090 7946/tcp 7946/udp 7947 7948
STOPSIGNAL SIGTERM
# This checks liveness only, so that a resyncing node is not killed. Check /ready before
# sending traffic. With HTTPS, a query token or another port, set KVCLUSTER_CA_FILE,
# KVCLUSTER_TOKEN_FILE or KVCLUSTER_SERVER. Disable the check in a container without a node.
HEALTHCHECK --interval=5s --timeout=4s --start-period=20s --retries=6 CMD ["kvcluster", "status", "--timeout", "3s"]
ENTRYPOINT ["kvcluster"]
CMD ["serve", "--listen", "0.0.0.0:8090"]
