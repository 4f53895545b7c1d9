# Shared by the steps of test.sh.
set -euo pipefail
[ "$(hostname)" = machine ] && [ -d /roots ] || { echo "run make test-machine; this script changes the system that it runs on" >&2; exit 1; }

# await WHAT COMMAND... repeats a command for up to five minutes, until it succeeds.
await() {
	local output deadline=$((SECONDS + 300))
	until output=$("${@:2}" 2>&1); do
		if [ $SECONDS -ge $deadline ]; then
			journalctl --no-pager --lines 60 >&2
			echo "timed out waiting until $1: $output" >&2
			exit 1
		fi
		sleep 1
	done
	echo "$1"
}
