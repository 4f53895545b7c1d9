#!/usr/bin/env bash
# Runs every fuzz target of the repository for the given time each. New inputs that
# fail are left in the package's testdata/fuzz: commit them.
#
# With --own-coverage, only this module's code guides the fuzzer. That saves compiling the
# standard library and every dependency again.
#
# usage: deploy/fuzz.sh [TIME [--own-coverage]]
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
module=$(go list -m)
corpus=$(go env GOCACHE)/fuzz/$module
instrument=-fuzz=.
[ "${2:-}" != --own-coverage ] || instrument=-gcflags=$module/...=-d=libfuzzer
export fuzztime=${1:-10s} work corpus instrument

# fuzz_package links a package's tests once, which takes about as long as a short run.
fuzz_package() {
	local dir=${1#./} program=$work/$$.test names name out bad=0
	cd "$dir" && GOGC=400 go test -c "$instrument" -o "$program" . && names=$("$program" -test.list '^Fuzz') || return
	for name in $names; do
		echo "fuzz $dir $name ($fuzztime)"
		out=$("$program" -test.run '^$' -test.fuzz "^$name\$" -test.fuzztime "$fuzztime" -test.fuzzminimizetime 1s \
			-test.parallel 1 -test.fuzzcachedir "$corpus/$dir" 2>&1) && [[ $out != *'not built with coverage'* ]] && continue
		# The fuzzer reports its own time limit as a failure when it strikes while workers
		# are being stopped; a real one names an input.
		if grep -q 'context deadline exceeded' <<<"$out" && ! grep -qE 'Failing input|panic:|_test\.go:' <<<"$out"; then
			echo "  $name ended by its time limit"
			continue
		fi
		echo "$out"
		bad=1
	done
	rm "$program"
	return $bad
}
export -f fuzz_package

grep -rl --include='*_test.go' --exclude-dir=bin '^func Fuzz' . | xargs dirname | sort -u |
	xargs -P "$(nproc)" -n 1 bash -c 'fuzz_package "$1"' -
