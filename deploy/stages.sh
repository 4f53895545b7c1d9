#!/usr/bin/env bash
# Runs make targets in order, continues after a failure, and prints the time of each.
# Background targets run at the lowest priority, on the CPU time that the others leave
# while they wait for sockets. They must not depend on real time.
#
# usage: deploy/stages.sh [--background 'TARGET...'] TARGET...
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

stages() {
	local priority=$1 target bad=0
	shift
	for target in "$@"; do
		stage "$target" "$priority" || bad=1
	done
	return $bad
}

if [ "$1" = --background ]; then
	read -ra targets <<<"$2"
	set -m # a separate process group lets the exit trap stop its children too
	stages 19 "${targets[@]}" </dev/null >"$work/background" 2>&1 &
	background=$!
	set +m
	shift 2
fi
bad=0
stages 0 "$@" || bad=1
if [ -n "$background" ]; then
	wait "$background" || bad=1
	background=
	cat "$work/background"
fi
echo "=== $SECONDS s in total"
cat "$work/times"
exit $bad
