#!/usr/bin/env bash
# demo-model.sh DIR BINARY downloads the model, then runs demo_model.py in a network namespace,
# in the environment that install-cpu.sh created.
set -euo pipefail
dir=${1:?usage: demo-model.sh DIR BINARY}
model=HuggingFaceTB/SmolLM2-135M-Instruct
unset PYTHONPATH PYTHONHASHSEED PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX=$dir/pycache HF_HUB_DISABLE_TELEMETRY=1 DO_NOT_TRACK=1 VLLM_NO_USAGE_STATS=1
"$dir/bin/python" -c "import huggingface_hub as h; h.snapshot_download('$model', allow_patterns=['*.json', '*.txt', '*.safetensors'], ignore_patterns='*/*')"
export HF_HUB_OFFLINE=1 VLLM_HOST_IP=127.0.0.1 GLOO_SOCKET_IFNAME=lo VLLM_CACHE_ROOT=$dir/cache
export VLLM_CPU_KVCACHE_SPACE=1 VLLM_CPU_OMP_THREADS_BIND=nobind OMP_NUM_THREADS=1
exec unshare --map-root-user --net sh -c 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"' - \
	"$dir/bin/python" "$(dirname "$0")/demo_model.py" --binary "$2" --model $model
