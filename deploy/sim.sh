#!/usr/bin/env bash
# Simulated clusters under random faults (chaos/sim), a process for each core, since one
# schedule keeps one core busy. A third draw from all faults, the others from a few.
# A failure is printed at once with the command that repeats it, and at the end with its fewest
# steps. The logs stay in chaos-out unless every schedule passes, so an interrupted run keeps them too.
#
# usage: deploy/sim.sh SCHEDULES [FIRST_SEED]
set -uo pipefail
total=${1:?usage: sim.sh SCHEDULES [FIRST_SEED]}
first=${2:-1}
cd "$(dirname "$0")/.."
mkdir -p chaos-out && work=$(mktemp -d "$PWD/chaos-out/sim-XXXXXX") || exit 1
trap 'kill $(jobs -p) 2>/dev/null; rm -f "$work/sim.test"; rmdir "$work" 2>/dev/null || echo "simulation: the logs are in $work" >&2' EXIT
go run ./chaos/internal/replay/build ./chaos/sim "$work/sim.test" || exit 1
export KVCLUSTER_TEST_TIER=long
cores=$(nproc)
each=$(((total + 36 * cores - 1) / (36 * cores) * 12)) # of TestSchedules; the others share twice as many
echo "simulation: $cores times $((each * 3)) schedules, seeds from $first on"
for ((i = 0; i < cores; i++)); do
	(cd chaos/sim && exec "$work/sim.test" -test.v -test.timeout 24h -test.run '^Test(Schedules|Churn|Moves|Rebalance|Striping|Tops|Failovers|Handovers|DynamoWorkers|Pauses|SlowCards|Outgrow|BadNodes|Clocks|SmallNodes|Upgrades)$' \
		-sim.schedules="$each" -sim.first=$((first + i * each)) >"$work/$i.log" 2> >(tee -i "$work/$i.err" | sed -u "s/^/process $i: /" >&2)) &
	pids[i]=$!
done
bad=0
for i in "${!pids[@]}"; do
	wait "${pids[i]}"
	status=$?
	[ $status = 0 ] && continue
	bad=1
	grep -v '^begins: ' "$work/$i.log"
	if [ $status != 1 ]; then # a crash, which the test could not report
		grep '^begins: ' "$work/$i.log" | tail -n 1 | sed "s/^begins: /process $i crashed; again: /"
	fi
done
[ $bad = 0 ] && grep -h '^--- ' "$work"/*.log && rm "$work"/*.log "$work"/*.err
exit $bad
