#!/usr/bin/env bash
# install.sh DIR creates a Python environment with the pinned vLLM and SGLang wheels,
# without the dependencies that only a GPU needs. It does nothing if DIR is up to date.
set -euo pipefail
dir=${1:?usage: install.sh DIR}
cmp -s "$0" "$dir/installed-by" && exit
echo "installing vLLM and SGLang into $dir (about 7 GB)"
"$(dirname "$0")/../../deploy/venv.sh" "$dir" uv
add() { UV_NATIVE_TLS=1 UV_HTTP_TIMEOUT=300 "$dir/bin/uv" pip install -q --python "$dir/bin/python" "$@"; }
add --no-deps vllm==0.36.0 sglang==1.0.1
"$dir/bin/python" -c 'import importlib.metadata as m; print(*m.requires("vllm"), sep="\n")' |
	grep -Ev 'flashinfer|tilelang|nvidia|quack|tokenspeed|humming|PyNvVideo|torchcodec|torchaudio|instanttensor|fastsafetensors|extra ==' >"$dir/requirements.txt"
add -r "$dir/requirements.txt" transformers==5.19.0 msgpack xxhash zstandard IPython scipy gguf soundfile==0.13.1 nvidia-ml-py 'meteorjson>=3.13,<4'
cp "$0" "$dir/installed-by"
