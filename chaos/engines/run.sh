#!/usr/bin/env bash
# run.sh DIR ARGS... runs main.py in the environment that install.sh created: offline, on loopback, without telemetry.
set -euo pipefail
dir=${1:?usage: run.sh DIR vllm|sglang [SCENARIO...] --binary PATH|--record DIR}
shift
here=$(cd "$(dirname "$0")" && pwd)
unset PYTHONHASHSEED PYTHONDONTWRITEBYTECODE
export PYTHONPATH=$here PYTHONPYCACHEPREFIX=$dir/pycache OMP_NUM_THREADS=1 GLOO_SOCKET_IFNAME=lo
export HF_HUB_OFFLINE=1 HF_HUB_DISABLE_TELEMETRY=1 DO_NOT_TRACK=1 VLLM_NO_USAGE_STATS=1
export VLLM_HOST_IP=127.0.0.1 VLLM_CACHE_ROOT=$dir/cache VLLM_LOGGING_LEVEL=ERROR
export SGLANG_HOST_IP=127.0.0.1 SGLANG_USE_CPU_ENGINE=1 SGLANG_RUST_BUILD_MODE=never
if [ "${1-}" = chat ] || [ "${1-}" = documents ]; then # run.sh DIR chat|documents --binary PATH: vLLM behind the proxy
	exec "$dir/bin/python" "$here/$1.py" "${@:2}"
fi
if [ "${1-}" = pulls ]; then # run.sh DIR pulls --binary PATH: killed engines leave their host tiers in /dev/shm
	nixl=$dir/nixl-1.5.2 # outside the environment, whose other users must not find it
	"$here/../../deploy/setup.sh" namespaces
	[ -d "$nixl/nixl" ] || UV_NATIVE_TLS=1 UV_HTTP_TIMEOUT=300 "$dir/bin/uv" pip install -q --python "$dir/bin/python" --target "$nixl" --no-deps nixl{,-cu13}==1.5.2
	export PYTHONPATH=$here:$nixl UCX_TLS=tcp,self UCX_NET_DEVICES=lo
	exec unshare --map-root-user --net --mount sh -c 'PATH=$PATH:/usr/sbin:/sbin; ip link set lo up && mount -t tmpfs shm /dev/shm && exec "$@"' - \
		"$dir/bin/python" "$here/pulls.py" "${@:2}"
fi
exec "$dir/bin/python" "$here/main.py" "$@"
