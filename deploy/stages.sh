#!/usr/bin/env bash
# Runs make targets in order, continues after a failure, and prints the time of each.
#
# usage: deploy/stages.sh [TARGET | --beside 'TARGET...' | --background 'TARGET...' | --wait]...
#
#   --beside      starts targets that run beside the following ones. Use it for those that mostly wait.
#   --background  does so at the lowest priority. These targets must not depend on real time.
#   --wait        waits for both kinds and prints their output, as the end does.
set -uo pipefail
work=$(mktemp -d)
started=()
bad=0
trap 'for pid in "${started[@]}"; do kill -- "-$pid" 2>/dev/null; done; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

# stages PRIORITY 'TARGET...'
stages() {
	local target began result failed=0
	for target in $2; do
		began=$SECONDS result=ok
		echo "=== $target"
		nice -n "$1" make --no-print-directory "$target" || result=FAILED failed=1
		printf '%-16s %5d s  %s\n' "$target" $((SECONDS - began)) $result | tee -a "$work/times"
	done
	return $failed
}

start() {
	set -m # a separate process group lets the exit trap stop its children too
	stages "$@" </dev/null >"$work/${#started[@]}" 2>&1 &
	started+=($!)
	set +m
}

finish() {
	for i in "${!started[@]}"; do
		wait "${started[i]}" || bad=1
		cat "$work/$i"
	done
	started=()
}

while [ $# -gt 0 ]; do
	case $1 in
	--beside) shift && start 0 "$1" ;;
	--background) shift && start 19 "$1" ;;
	--wait) finish ;;
	*) stages 0 "$1" || bad=1 ;;
	esac
	shift
done
finish
echo "=== $SECONDS s in total"
cat "$work/times"
exit $bad
