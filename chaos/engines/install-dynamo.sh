#!/usr/bin/env bash
# install-dynamo.sh DIR creates a Python environment with Dynamo and the vLLM that it pins,
# without the dependencies that only a GPU needs. It does nothing if DIR is up to date.
set -euo pipefail
dir=${1:?usage: install-dynamo.sh DIR}
cmp -s "$0" "$dir/installed-by" && exit
echo "installing Dynamo's vLLM worker into $dir (about 7 GB)"
"$(dirname "$0")/../../deploy/venv.sh" "$dir" uv
add() { UV_NATIVE_TLS=1 UV_HTTP_TIMEOUT=300 "$dir/bin/uv" pip install -q --python "$dir/bin/python" "$@"; }
add --no-deps vllm==0.31.0 ai-dynamo==1.6.1 ai-dynamo-runtime==1.8.0
"$dir/bin/python" -c 'import importlib.metadata as m; print(*m.requires("vllm"), sep="\n")' |
	grep -Ev 'flashinfer|tilelang|nvidia|quack|tokenspeed|humming|PyNvVideo|torchcodec|torchaudio|instanttensor|fastsafetensors|extra ==' >"$dir/requirements.txt"
add -r "$dir/requirements.txt" 'kubernetes<33' redis uvloop orjson soundfile msgpack xxhash zstandard scipy nvidia-ml-py
cp "$0" "$dir/installed-by"
