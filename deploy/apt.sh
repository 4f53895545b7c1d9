#!/usr/bin/env bash
# Updates apt's package lists and installs packages, as root or with sudo. It is silent unless it waits or fails.
# While another process holds one of apt's locks, each step waits for up to APT_WAIT seconds (default 600).
#
# usage: apt.sh [PACKAGE...]
set -euo pipefail
limit=${APT_WAIT:-600}
if ! [[ $limit =~ ^(0|[1-9][0-9]*)$ ]]; then
	echo "invalid APT_WAIT '$limit': expected a number of seconds" >&2
	exit 2
fi
as_root=()
if [ "$(id -u)" -ne 0 ]; then
	if ! command -v sudo >/dev/null; then
		echo "sudo is missing. Run as root: apt-get update${1:+ && apt-get install $*}" >&2
		exit 1
	fi
	as_root=(sudo)
fi

# apt's own DPkg::Lock::Timeout covers neither the lock of the lists nor that of the archives.
apt_get() {
	local deadline=$((SECONDS + limit)) output lock reported=
	until output=$("${as_root[@]}" env LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get -qq "$@" 2>&1); do
		if ! lock=$(grep -m 1 -E 'Could not get lock|locked by another process' <<<"$output"); then
			tail -n 20 <<<"$output" >&2
			echo "apt-get $* failed" >&2
			exit 1
		fi
		if [ $SECONDS -ge $deadline ]; then
			echo "apt is still busy after $limit s: ${lock#E: }. Let that process finish, or raise APT_WAIT." >&2
			exit 1
		fi
		[ "$lock" = "$reported" ] || echo "waiting up to $limit s for apt: ${lock#E: }" >&2
		reported=$lock
		sleep 1
	done
}

apt_get update
[ $# -eq 0 ] || apt_get install -y --no-install-recommends "$@"
