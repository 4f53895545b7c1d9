#!/usr/bin/env bash
# Runs make targets in order, continues after a failure, and prints the wall and CPU time of each.
# CPU time omits processes that outlive their parent.
#
# usage: deploy/stages.sh [TARGET | --beside 'TARGET...' | --background 'TARGET...' | --wait]...
#
#   --beside      starts targets that run beside the following ones. Use it for those that mostly wait.
#   --background  does so at the lowest priority. These targets must not depend on real time.
#   --wait        waits for the --beside targets and prints their output. The end does so for both kinds.
set -uo pipefail
work=$(mktemp -d)
started=() priorities=() count=0
bad=0
trap 'for pid in "${started[@]}"; do kill -- "-$pid" 2>/dev/null; done; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

# stages PRIORITY 'TARGET...'
stages() {
	local target began result user system failed=0 cpu=$work/cpu.$BASHPID TIMEFORMAT='%0U %0S'
	for target in $2; do
		began=$SECONDS result=ok
		echo "=== $target"
		# The subshell keeps out the time of other stages, which this shell may reap meanwhile.
		(time nice -n "$1" make --no-print-directory "$target" 2>&9 9>&-) 9>&2 2>"$cpu" || result=FAILED failed=1
		read -r user system < <(tail -n 1 "$cpu")
		printf '%-20s %5d s %5d CPU s  %s\n' "$target" $((SECONDS - began)) $((user + system)) $result | tee -a "$work/times"
	done
	return $failed
}

start() {
	set -m # a separate process group lets the exit trap stop its children too
	stages "$@" </dev/null >"$work/$count" 2>&1 &
	started[count]=$! priorities[count]=$1 count=$((count + 1))
	set +m
}

# finish LOWEST_PRIORITY
finish() {
	for i in "${!started[@]}"; do
		[ "${priorities[i]}" -le "$1" ] || continue
		wait "${started[i]}" || bad=1
		cat "$work/$i"
		unset 'started[i]'
	done
}

while [ $# -gt 0 ]; do
	case $1 in
	--beside) shift && start 0 "$1" ;;
	--background) shift && start 19 "$1" ;;
	--wait) finish 0 ;;
	*) stages 0 "$1" || bad=1 ;;
	esac
	shift
done
finish 19
echo "=== $SECONDS s in total"
cat "$work/times"
exit $bad
