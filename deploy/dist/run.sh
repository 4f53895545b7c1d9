# Shared by check.sh and install_check.sh. Provides $work, and stops started processes on exit.
work=$(mktemp -d)
cleanup() {
	local pid
	for pid in $(jobs -p); do kill "$pid" 2>/dev/null || true; done
	wait
	chmod -R u+w "$work" # Go's module cache is read-only
	rm -rf "$work"
}
trap cleanup EXIT

fail() {
	echo "FAILED: $*" >&2
	tail -n 15 "$work"/*.log >&2
	exit 1
}

# await COMMAND... retries for two minutes.
await() {
	local deadline=$((SECONDS + 120))
	until "$@" >"$work/await.log" 2>&1; do
		[ $SECONDS -lt $deadline ] || fail "timed out: $*"
		sleep 0.5
	done
}

# demo BINARY runs the demo outside the checkout until all three nodes are up and events flow.
demo() {
	rm -f "$work/demo.log"
	(cd "$work" && TMPDIR=$work exec "$1" demo --listen 127.0.0.1:0 --period 500ms >demo.log 2>&1) &
	await grep -qE ' nodes=3/3 .* events/s=[1-9]' "$work/demo.log"
	kill $!
	wait $! || fail "$1 demo exited with $?"
}
