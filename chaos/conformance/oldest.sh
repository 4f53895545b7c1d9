#!/usr/bin/env bash
# oldest.sh BINARY DIR runs oldest.py against a new node. It downloads the engines' wheels into DIR, without their dependencies.
set -euo pipefail
bin=${1:?usage: oldest.sh BINARY DIR}
dir=${2:?usage: oldest.sh BINARY DIR}
here=$(cd "$(dirname "$0")" && pwd)
if ! cmp -s "$0" "$dir/installed-by"; then
	"$here/../../deploy/venv.sh" "$dir" msgspec pyzmq pydantic
	rm -rf "$dir/wheels"
	"$dir/bin/pip" download -q --disable-pip-version-check --no-deps --only-binary :all: --dest "$dir/wheels" vllm==0.28.0 sglang==0.5.17
	cp "$0" "$dir/installed-by"
fi

work=$(mktemp -d)
"$bin" serve --listen 127.0.0.1:0 --pprof '' --address-file "$work/address" >"$work/node.log" 2>&1 &
node=$!
trap 'kill "$node" 2>/dev/null && wait "$node" || true; rm -rf "$work"' EXIT
for _ in $(seq 600); do
	if [ -s "$work/address" ] || ! kill -0 "$node" 2>/dev/null; then break; fi
	sleep 0.1
done
if [ ! -s "$work/address" ] || ! "$dir/bin/python" "$here/oldest.py" "http://$(cat "$work/address")" "$dir/wheels"; then
	tail -n 20 "$work/node.log" >&2
	exit 1
fi
