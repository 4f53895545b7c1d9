#!/usr/bin/env bash
# llmd.sh DIR NIXL_DIR ARGUMENT... installs NIXL and the model, then runs llmd.py in a network namespace.
# DIR is the environment that install-cpu.sh created. NIXL stays outside it.
set -euo pipefail
dir=${1:?usage: llmd.sh DIR NIXL_DIR ARGUMENT...} nixl=$2
shift 2
model=HuggingFaceTB/SmolLM2-135M-Instruct
unset PYTHONHASHSEED PYTHONDONTWRITEBYTECODE VLLM_CPU_KVCACHE_SPACE
export PYTHONPATH=$nixl PYTHONPYCACHEPREFIX=$dir/pycache HF_HUB_DISABLE_TELEMETRY=1 DO_NOT_TRACK=1 VLLM_NO_USAGE_STATS=1
UV_NATIVE_TLS=1 UV_HTTP_TIMEOUT=300 "$dir/bin/uv" pip install -q --python "$dir/bin/python" --target "$nixl" --no-deps nixl{,-cu12,-cu13}==1.5.2
"$dir/bin/python" -c "import huggingface_hub as h; h.snapshot_download('$model', allow_patterns=['*.json', '*.txt', '*.safetensors'], ignore_patterns='*/*')"
export HF_HUB_OFFLINE=1 GLOO_SOCKET_IFNAME=lo OMP_NUM_THREADS=1 UCX_TLS=tcp,self UCX_NET_DEVICES=lo
export VLLM_HOST_IP=127.0.0.1 VLLM_CACHE_ROOT=$dir/cache VLLM_CPU_OMP_THREADS_BIND=nobind VLLM_ENABLE_V1_MULTIPROCESSING=0 VLLM_NIXL_SIDE_CHANNEL_HOST=127.0.0.1
exec unshare --map-root-user --net sh -c 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"' - \
	"$dir/bin/python" "$(dirname "$0")/llmd.py" --model $model "$@"
