#!/usr/bin/env bash
# Runs every fuzz target of the module for the given time each. New inputs that
# fail are left in the package's testdata/fuzz by the go tool: commit them.
set -euo pipefail
export fuzztime=${1:-10s}

fuzz_one() {
	local dir=${1%/*} name=${1##*:} out
	echo "fuzz $dir $name ($fuzztime)"
	out=$(go test "./$dir" -run '^$' -fuzz "^$name\$" -fuzztime "$fuzztime" -fuzzminimizetime 1s -parallel 1 2>&1) && return
	# The go tool reports its own time limit as a failure when it strikes while workers
	# are being stopped; a real one names an input.
	if grep -q 'context deadline exceeded' <<<"$out" && ! grep -qE 'Failing input|panic:|_test\.go:' <<<"$out"; then
		echo "  $name ended by its time limit"
		return
	fi
	echo "$out"
	return 1
}
export -f fuzz_one

targets=$(grep -rnoE --include='*_test.go' '^func Fuzz[A-Za-z0-9_]*' . | sed -E 's#^\./([^:]+):[0-9]+:func (Fuzz.*)#\1:\2#') || {
	echo "no fuzz target found" >&2
	exit 1
}
# Each package's first target runs early: two of one package would both compile its dependencies.
targets=$(awk '{ dir = $0; sub(/\/[^\/]*$/, "", dir); print seen[dir]++, $0 }' <<<"$targets" | sort -s -n -k1,1 | cut -d' ' -f2)
# One target per core: linking a target takes longer than a short run, and uses one core.
xargs -P "$(nproc)" -n 1 bash -c 'fuzz_one "$1"' - <<<"$targets"
