#!/usr/bin/env bash
# Runs the tests of chaos/e2e/dynamo that need Dynamo itself. Dynamo binds its event
# sockets to all addresses, so they run in a network namespace that has only loopback.
#
# usage: deploy/dynamo.sh path/to/kvcluster [TEST_FLAG...]
set -euo pipefail
bin=$(realpath "${1:?usage: dynamo.sh path/to/kvcluster [TEST_FLAG...]}")
shift
cd "$(dirname "$0")/.."
tools=$PWD/bin/.dynamo-discovery
export PATH=$PATH:$tools/bin:/usr/sbin:/sbin

if ! command -v etcd >/dev/null || ! command -v kube-apiserver >/dev/null; then
	if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
		echo "Put etcd and kube-apiserver on PATH, or install micromamba, mamba or conda to get them from conda-forge." >&2
		exit 1
	fi
	"$conda" create -y -q -p "$tools" --override-channels -c conda-forge etcd kubernetes-server=1.34 openssl
fi
go test -tags ondemand -c -o bin/dynamo.test ./chaos/e2e/dynamo
exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' - \
	bin/dynamo.test -test.v -test.timeout 90m -test.run '^TestReal' -python "$PWD/bin/.dynamo/bin/python" -vllm "$PWD/bin/.dynamo-vllm" -kvcluster "$bin" "$@"
