#!/usr/bin/env bash
# demo-model.sh ENGINE DIR BINARY downloads the model, then runs demo_model.py in a network namespace.
# DIR is the environment that install-cpu.sh created for vllm, install-gpu.sh for vllm-gpu, or install.sh for sglang.
set -euo pipefail
engine=${1:?usage: demo-model.sh vllm|vllm-gpu|sglang DIR BINARY} dir=$2
model=HuggingFaceTB/SmolLM2-135M-Instruct
# On a GPU, the small model's prefill is too short to show a difference.
[ "$engine" != vllm-gpu ] || model=HuggingFaceTB/SmolLM2-1.7B-Instruct
unset PYTHONPATH PYTHONHASHSEED PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX=$dir/pycache HF_HUB_DISABLE_TELEMETRY=1 DO_NOT_TRACK=1 VLLM_NO_USAGE_STATS=1
"$dir/bin/python" -c "import huggingface_hub as h; h.snapshot_download('$model', allow_patterns=['*.json', '*.txt', '*.safetensors'], ignore_patterns='*/*')"
export HF_HUB_OFFLINE=1 GLOO_SOCKET_IFNAME=lo OMP_NUM_THREADS=1
export VLLM_HOST_IP=127.0.0.1 VLLM_CACHE_ROOT=$dir/cache VLLM_CPU_KVCACHE_SPACE=1 VLLM_CPU_OMP_THREADS_BIND=nobind
export SGLANG_HOST_IP=127.0.0.1 SGLANG_USE_CPU_ENGINE=1 SGLANG_RUST_BUILD_MODE=never
exec unshare --map-root-user --net sh -c 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"' - \
	"$dir/bin/python" "$(dirname "$0")/demo_model.py" "$engine" --binary "$3" --model $model
