#!/usr/bin/env bash
# Runs make targets in order, continues after a failure, and prints the time of each.
# A background target runs at the lowest priority, on the CPU time that the others leave
# while they wait for sockets. It must not depend on real time.
#
# usage: deploy/stages.sh [--background TARGET] TARGET...
set -uo pipefail
work=$(mktemp -d)
background=
trap '[ -z "$background" ] || kill -- "-$background"; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

stage() {
	local began=$SECONDS result=ok
	echo "=== $1"
	nice -n "$2" make --no-print-directory "$1" || result=FAILED
	printf '%-16s %5d s  %s\n' "$1" $((SECONDS - began)) $result | tee -a "$work/times"
	[ $result = ok ]
}

if [ "$1" = --background ]; then
	set -m # a separate process group lets the exit trap stop its children too
	stage "$2" 19 </dev/null >"$work/background" 2>&1 &
	background=$!
	set +m
	shift 2
fi
bad=0
for target in "$@"; do
	stage "$target" 0 || bad=1
done
if [ -n "$background" ]; then
	wait "$background" || bad=1
	background=
	cat "$work/background"
fi
echo "=== $SECONDS s in total"
cat "$work/times"
exit $bad
