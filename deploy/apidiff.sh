#!/usr/bin/env bash
# Fails if the exported Go API is incompatible with a release. Baselines are committed
# export data, so the check needs no Git history.
#
# usage: deploy/apidiff.sh [record COMMIT]
set -euo pipefail
cd "$(dirname "$0")/.."
export GOFLAGS="${GOFLAGS:-} -trimpath"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
module=$(go list -m)
GOBIN=$PWD/bin go install golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f
apidiff=$PWD/bin/apidiff

if [ "${1:-}" = record ]; then
	git archive "${2:?usage: apidiff.sh record COMMIT}" | tar -x -C "$work"
	(cd "$work" && "$apidiff" -m -w api "$module")
	gzip -9n <"$work/api" >"deploy/testdata/api/$2.gz"
	exit
fi
"$apidiff" -m -w "$work/current" "$module" # loads the module once for all baselines
for baseline in deploy/testdata/api/*.gz; do
	gunzip <"$baseline" >"$work/api"
	# apidiff exits with 0 when it finds changes, and lists skipped internal packages on stderr.
	changes=$("$apidiff" -m -incompatible "$work/api" "$work/current" 2>"$work/log") || { cat "$work/log" >&2; exit 1; }
	# The ends of the protocol range have to rise with the protocol; programs use the constants, not their values.
	changes=$(sed -E '\#^- \./cluster/(member\.(Max)?Protocol|state\.LatestProtocol): value changed #d' <<<"$changes")
	if [ -n "$changes" ]; then
		printf 'incompatible API changes since %s:\n%s\n' "$(basename "$baseline" .gz)" "$changes" >&2
		exit 1
	fi
done
