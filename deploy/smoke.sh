#!/usr/bin/env bash
# The built binary as a user starts it, on free ports, in about a minute: the demo
# survives a killed node, ends cleanly when interrupted and leaves nothing behind; a node, mock workers and
# every command that asks work together. Needs nothing but bash and coreutils.
#
# usage: deploy/smoke.sh path/to/kvcluster
set -euo pipefail
bin=$(realpath "${1:?usage: smoke.sh path/to/kvcluster}")
work=$(mktemp -d)
started=()
step=start

say() { step=$1; echo "smoke: $1"; }
fail() {
	echo "smoke: FAILED: $step: $*" >&2
	for f in "$work"/*.log "$work"/*.out; do
		[ -s "$f" ] && { echo "--- ${f##*/}"; tail -n 15 "$f"; } >&2
	done
	exit 1
}
cleanup() {
	for pid in "${started[@]}"; do kill "$pid" 2>/dev/null || true; done
	for pid in "${started[@]}"; do wait "$pid" 2>/dev/null || true; done
	rm -rf "$work"
}
trap cleanup EXIT

# run COMMAND...: its output goes to $work/out.log; it must succeed in time.
run() {
	timeout 20 "$bin" "$@" >"$work/out.log" 2>&1 || fail "kvcluster $* ended with $?"
}
# until SECONDS TEST...: waits for a test to come true.
until_true() {
	local end=$((SECONDS + $1))
	shift
	until "$@"; do
		[ $SECONDS -lt $end ] || return 1
		sleep 0.1
	done
}
# ended PID: it is gone, or has been and only waits to be asked for.
ended() { [ ! -e "/proc/$1" ] || grep -q '^State:.*Z' "/proc/$1/status" 2>/dev/null; }
# children PID: processes started by it that are there.
children() { cat /proc/"$1"/task/*/children 2>/dev/null || true; }
# http_get ADDRESS PATH ACCEPT: the body of an answer.
http_get() {
	exec 3<>"/dev/tcp/${1%:*}/${1##*:}"
	printf 'GET %s HTTP/1.0\r\nHost: %s\r\nAccept: %s\r\n\r\n' "$2" "$1" "$3" >&3
	sed '1,/^\r*$/d' <&3
	exec 3>&-
}

say "the demo shows what happens"
: >"$work/demo.out" # it is polled before the demo may have opened it
# A job of a script ignores interrupts unless it is started with job control.
set -m
TMPDIR=$work "$bin" demo --listen 127.0.0.1:0 --period 500ms --speedup 40 >"$work/demo.out" 2>"$work/demo.log" &
demo=$!
set +m
started+=("$demo")
lines() { [ "$(grep -c 'events/s=' "$work/demo.out")" -ge "$1" ]; }
until_true 20 lines 6 || fail "fewer than 6 lines of progress"
grep -q '^node n3 at http://127.0.0.1:[0-9]*, process [0-9]*$' "$work/demo.out" || fail "no line with the URL of the third node"
grep -q $'\033' "$work/demo.out" && fail "terminal codes in plain output"

say "held blocks grow"
held() { sed -n 's/.* held=\([0-9.]*\)\([kMG]\{0,1\}\) .*/\1 \2/p' "$work/demo.out" | awk '{ n = $1 * ($2 == "k" ? 1e3 : $2 == "M" ? 1e6 : $2 == "G" ? 1e9 : 1); print int(n) }'; }
grows() { held | awk 'NR == 1 || $1 < min { min = $1 } $1 > max { max = $1 } END { exit !(max > min && max >= 1000) }'; }
until_true 15 grows || fail "held blocks do not grow: $(held | tr '\n' ' ')"

say "the hot prefix is striped over the nodes"
until_true 60 grep -qE ' striped=1 balance=1\.[012]' "$work/demo.out" || fail "no striped partition with a balance below 1.3"

say "the routing page has streamed chats that hit the cache"
dashboard=$(sed -n 's|.* http://\(.*\)/ui#routing$|\1|p' "$work/demo.out")
[ -n "$dashboard" ] || fail "no line with the URL of the routing page"
routed() {
	http_get "$dashboard" /routing application/json >"$work/routing.out" &&
		grep -qE '"total": ?\{[^}]*"predicted_cached_tokens": ?[1-9][^}]*"reported_cached_tokens": ?[1-9][^}]*"first_token_p50_ms"' "$work/routing.out"
}
until_true 30 routed || fail "no predicted and reported hits"

say "misses finds the chats' evictions and changed prefix, and status has no problem"
explained() {
	run misses --server "$dashboard"
	grep -qE 'x evicted [1-9]' "$work/out.log" && grep -qE '~ changed prefix [1-9]' "$work/out.log" || { sleep 1 && false; }
}
until_true 60 explained || fail "no evicted tokens, or no changed prefix"
grep -qx demo "$work/out.log" && fail "the sample queries count as traffic"
run status --server "$dashboard"
grep -q 'health  *good' "$work/out.log" || fail "the demo has a problem"

say "the batch waits, and the chats do not"
overtaken() { awk '/^median first token/ && $(NF - 1) >= 2 && $(NF - 1) > 3 * $5 { found = 1 } END { exit !found }' "$work/demo.out"; }
until_true 60 overtaken || fail "the chats wait for the batch: $(grep '^median first token' "$work/demo.out" | tail -1)"

say "a node is killed, and the others go on"
kill -9 "$(sed -n 's/^node n2 at .*, process \([0-9]*\)$/\1/p' "$work/demo.out")"
survived() { [ "$(grep -c ' nodes=2/3 .* events/s=[1-9]' "$work/demo.out")" -ge 4 ]; }
until_true 20 survived || fail "no progress with two of three nodes"

until_true 20 grep -q 'to kill n3: kill -9' "$work/demo.out" || fail "the instructions are not repeated"
grep -q '^14 mock workers' "$work/demo.out" && grep -q ' streams=14/14 ' "$work/demo.out" || fail "the announced workers are not those of the status lines"

say "an interrupt ends the demo, its node and its mock workers"
family=$(children "$demo")
[ "$(wc -w <<<"$family")" -ge 3 ] || fail "the demo has no children: '$family'"
kill -INT "$demo"
until_true 15 ended "$demo" || fail "still running 15 s after the interrupt"
rc=0
wait "$demo" || rc=$?
[ $rc -eq 0 ] || fail "exit code $rc after an interrupt"
for pid in $family; do
	ended "$pid" || fail "process $pid was left behind: $(tr '\0' ' ' <"/proc/$pid/cmdline")"
done
compgen -G "$work/kvcluster-demo-*" >/dev/null && fail "the demo left a directory behind"
grep -q '^sample query' "$work/demo.out" || fail "no sample query"
grep -qE '^[0-9]+ +[1-9][0-9]* ' "$work/demo.out" || fail "the sample query has no answer"

say "a node and mock workers"
"$bin" serve --listen 127.0.0.1:0 --address-file "$work/address" --name smoke >"$work/node.log" 2>&1 &
node=$!
started+=("$node")
until_true 10 test -s "$work/address" || fail "the node did not start"
address=$(cat "$work/address")
server=http://$address
export KVCLUSTER_SERVER=$server
# The caller may ignore the signal (nohup), and so would the mock workers.
env --default-signal=HUP "$bin" mock --workers 4 --register "$server" --model smoke --requests 60 --speedup 0 --keep --quiet --stay >"$work/mock.log" 2>&1 &
mock=$!
started+=("$mock")
active() { [ "$("$bin" workers 2>/dev/null | grep -c ' active ')" -eq 4 ]; }
until_true 15 active || fail "not all workers are active: $("$bin" workers)"
# What the dump says that a worker holds is asked for below: nothing here makes tokens.
ndjson() { http_get "$address" '/dump' 'application/x-ndjson' >"$work/dump.ndjson" && [ "$(wc -l <"$work/dump.ndjson")" -ge 50 ]; }
until_true 15 ndjson || fail "the dump has $(wc -l <"$work/dump.ndjson") lines"
grep -qv '^{.*}$' "$work/dump.ndjson" && fail "a line of the dump is no JSON object: $(grep -m 1 -v '^{.*}$' "$work/dump.ndjson" | cut -c 1-200)"

say "a query, an explanation, the other commands"
hash=$(sed -n '/"parent_hash":null/{s/.*"blocks":\[{"block_hash":[0-9]*,"tokens_hash":\([0-9]*\).*/\1/p;q}' "$work/dump.ndjson")
[ -n "$hash" ] || fail "no root block in the dump"
run query --model smoke --hashes --tokens "$hash"
grep -qE '^[0-9]+ +16 ' "$work/out.log" || fail "the block of the dump is not found by a query: $(cat "$work/out.log")"
instance=$(sed -nE '/^[0-9]+ +16 /{s/ .*//p;q}' "$work/out.log")
run query --model smoke --hashes --tokens "$hash" --explain --instance "$instance"
[ -s "$work/out.log" ] || fail "no explanation"
run status
run status --json
run misses
run workers --json
run top --count 2 --period 200ms
run version
rc=0
"$bin" query --model nobody --tokens 1 >"$work/out.log" 2>&1 || rc=$?
[ $rc -eq 3 ] || fail "an unknown model gives exit code $rc, want 3"
run unregister "$instance" --model smoke

say "a closed terminal ends the mock workers cleanly, a signal the node"
kill -HUP "$mock"
until_true 10 ended "$mock" || fail "mock workers still run 10 s after SIGHUP"
rc=0
wait "$mock" || rc=$?
[ $rc -eq 0 ] || fail "the mock workers ended with $rc"
kill -TERM "$node"
until_true 10 ended "$node" || fail "the node still runs 10 s after SIGTERM"
rc=0
wait "$node" || rc=$?
[ $rc -eq 0 ] || fail "the node ended with $rc"
grep -q 'level=ERROR\|panic' "$work/node.log" && fail "errors in the node's log"
echo "smoke: all passed"
