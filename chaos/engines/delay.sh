#!/usr/bin/env bash
# delay.sh DIR ARGS... downloads a tokenizer, then runs delay.py in a network namespace, without telemetry.
# DIR is the environment that install.sh created.
set -euo pipefail
dir=${1:?usage: delay.sh DIR --binary PATH --smg PATH [OPTION...]}
shift
here=$(cd "$(dirname "$0")" && pwd)
unset PYTHONHASHSEED PYTHONDONTWRITEBYTECODE
export PYTHONPATH=$here PYTHONPYCACHEPREFIX=$dir/pycache HF_HUB_DISABLE_TELEMETRY=1 DO_NOT_TRACK=1 VLLM_NO_USAGE_STATS=1
tokenizer=$("$dir/bin/python" -c "import huggingface_hub as h; print(h.hf_hub_download('HuggingFaceTB/SmolLM2-135M-Instruct', 'tokenizer.json'))")
export HF_HUB_OFFLINE=1 OMP_NUM_THREADS=1 GLOO_SOCKET_IFNAME=lo VLLM_HOST_IP=127.0.0.1 VLLM_CACHE_ROOT=$dir/cache VLLM_LOGGING_LEVEL=ERROR
exec unshare --map-root-user --net sh -c 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"' - \
	"$dir/bin/python" "$here/delay.py" --tokenizer "$tokenizer" "$@"
