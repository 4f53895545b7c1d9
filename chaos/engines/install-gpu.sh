#!/usr/bin/env bash
# install-gpu.sh DIR creates a Python environment with vLLM for NVIDIA GPUs. It does nothing if DIR is up to date.
set -euo pipefail
dir=${1:?usage: install-gpu.sh DIR}
cmp -s "$0" "$dir/installed-by" && exit
echo "installing vLLM into $dir"
"$(dirname "$0")/../../deploy/venv.sh" "$dir" uv
UV_NATIVE_TLS=1 UV_HTTP_TIMEOUT=300 "$dir/bin/uv" pip install -q --python "$dir/bin/python" vllm==0.36.0
cp "$0" "$dir/installed-by"
