#!/usr/bin/env bash
# Fails if a documented Go package is incompatible with the previous release. The baselines are
# committed export data, so the check needs no Git history. "record" replaces them.
#
# usage: deploy/apidiff.sh [record COMMIT]
set -euo pipefail
cd "$(dirname "$0")/.."
export GOFLAGS="${GOFLAGS:-} -trimpath"
packages=(router/api router/client router/client/prompthash indexer/blockhash)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
GOBIN=$PWD/bin go install golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f
apidiff=$PWD/bin/apidiff

if [ "${1:-}" = record ]; then
	git archive "${2:?usage: apidiff.sh record COMMIT}" | tar -x -C "$work"
	for package in "${packages[@]}"; do
		(cd "$work" && "$apidiff" -w baseline "./$package")
		gzip -9n <"$work/baseline" >"deploy/testdata/api/${package##*/}.gz"
	done
	exit
fi
status=0
for package in "${packages[@]}"; do
	gunzip <"deploy/testdata/api/${package##*/}.gz" >"$work/baseline"
	changes=$("$apidiff" -incompatible "$work/baseline" "./$package") # it exits with 0 when it finds changes
	if [ -n "$changes" ]; then
		printf 'incompatible changes in %s since the previous release:\n%s\n' "$package" "$changes" >&2
		status=1
	fi
done
exit $status
