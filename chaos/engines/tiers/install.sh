#!/usr/bin/env bash
# install.sh DIR TIERS_DIR installs LMCache and Mooncake into TIERS_DIR, with the Python of the environment DIR.
# It does nothing if TIERS_DIR is up to date.
set -euo pipefail
dir=${1:?usage: install.sh DIR TIERS_DIR} tiers=${2:?usage: install.sh DIR TIERS_DIR}
cmp -s "$0" "$tiers/installed-by" && exit
echo "installing LMCache and Mooncake into $tiers (about 1 GB)"
add() { UV_NATIVE_TLS=1 UV_HTTP_TIMEOUT=300 "$dir/bin/uv" pip install -q --python "$dir/bin/python" --no-deps --target "$@"; }
# LMCache 0.5.7 has moved the module that vLLM's LMCacheConnectorV1 imports.
add "$tiers/in-process" lmcache==0.5.6
add "$tiers" lmcache==0.5.7.post1 aiofile caio aiofiles nvtx sortedcontainers redis opentelemetry-exporter-prometheus \
	mooncake-transfer-engine==0.3.14 nvidia-cuda-runtime-cu12
chmod +x "$tiers/mooncake/mooncake_master"
# Mooncake's client links to the CUDA driver. This one answers every call with CUDA_ERROR_NO_DEVICE.
mkdir -p "$tiers/lib"
nm -D -u "$tiers"/mooncake/{_store.*.so,engine.so} | awk '$2 ~ /^cu[A-Z]/ { print "int " $2 "(void) { return 100; }" }' | sort -u |
	cc -shared -fPIC -x c -o "$tiers/lib/libcuda.so.1" -
ln -sf ../nvidia/cuda_runtime/lib/libcudart.so.12 "$tiers/lib/"
cp "$0" "$tiers/installed-by"
