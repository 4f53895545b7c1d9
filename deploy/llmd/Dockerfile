# llm-d's picker with the kvcluster plugin. Build with the repository as context:
#
#	docker build -f deploy/llmd/Dockerfile -t kvcluster-llmd .
#
# The user, ports and entry point are those of llm-d's own image.
FROM golang:1.27.5-trixie AS build
WORKDIR /src/cmd/kvcluster-llmd
COPY go.mod go.sum /src/
COPY cmd/kvcluster-llmd/go.mod cmd/kvcluster-llmd/go.sum ./
RUN go mod download
COPY . /src
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s -w" -o /epp .

FROM gcr.io/distroless/static:nonroot
COPY --from=build /epp /app/epp
COPY LICENSE /usr/share/doc/kvcluster/LICENSE
USER 65532:65532
# ext_proc, health checks, metrics.
EXPOSE 9002 9003 9090
ENTRYPOINT ["/app/epp"]
