#!/usr/bin/env bash
# Runs the short tests of packages as arm64 programs with 64 KiB pages, under qemu.
#
# usage: deploy/arm64.sh PACKAGE...
set -euo pipefail
cd "$(dirname "$0")/.."
deploy/setup.sh arm64
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# qemu keeps a record of every page that was ever mapped. With 32 GiB of address space per lane, the
# tree's tests would fill any machine, so an overlay reserves less. The limit contains other such cases.
mapping=$PWD/indexer/tree/mapping_mmap.go
sed 's/^const defaultReserve = .*/const defaultReserve = 128 << 20/' "$mapping" >"$work/mapping.go"
if cmp -s "$mapping" "$work/mapping.go"; then
	echo "$mapping no longer defines defaultReserve: update $0" >&2
	exit 1
fi
printf '{"Replace": {"%s": "%s"}}' "$mapping" "$work/mapping.go" >"$work/overlay.json"
KVCLUSTER_TEST_TIER=system CGO_ENABLED=0 GOARCH=arm64 go test -short -timeout 2h -overlay "$work/overlay.json" \
	-exec "prlimit --as=$((6 << 30)) qemu-aarch64 -p 65536" "$@"
