#!/usr/bin/env bash
# run.sh DIR TIERS_DIR ARGUMENT... runs compare.py in a network namespace, because Mooncake listens on all addresses.
# DIR is the environment of ../install-cpu.sh for LMCache, which does not run on vLLM 0.36, and that of ../install.sh for Mooncake.
set -euo pipefail
dir=${1:?usage: run.sh DIR TIERS_DIR ARGUMENT...} tiers=$2
shift 2
here=$(cd "$(dirname "$0")" && pwd)
unset PYTHONDONTWRITEBYTECODE
export PYTHONPATH=$here:$here/..:$tiers LD_LIBRARY_PATH=$tiers/lib PYTHONPYCACHEPREFIX=$dir/pycache PYTHONHASHSEED=0
export IN_PROCESS_LMCACHE=$tiers/in-process
export HF_HUB_OFFLINE=1 HF_HUB_DISABLE_TELEMETRY=1 DO_NOT_TRACK=1 VLLM_NO_USAGE_STATS=1 LMCACHE_TRACK_USAGE=false
export OMP_NUM_THREADS=1 GLOO_SOCKET_IFNAME=lo VLLM_HOST_IP=127.0.0.1 VLLM_CACHE_ROOT=$dir/cache VLLM_LOGGING_LEVEL=WARNING
export VLLM_CPU_OMP_THREADS_BIND=nobind
export SGLANG_HOST_IP=127.0.0.1 SGLANG_USE_CPU_ENGINE=1 SGLANG_RUST_BUILD_MODE=never
exec unshare --map-root-user --net sh -c 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"' - \
	"$dir/bin/python" "$here/compare.py" "$@"
