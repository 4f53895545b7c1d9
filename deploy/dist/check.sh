#!/usr/bin/env bash
# Checks the files in bin/dist without installing them. Other architectures run under qemu.
#
# usage: check.sh ARCH...
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/dist/run.sh

# emulate BINARY CPU replaces the demo, whose child processes would need binfmt_misc.
emulate() {
	local kv=("qemu-$2" -L "/usr/$2-linux-gnu" "$1") pids=()
	"${kv[@]}" serve --listen 127.0.0.1:0 --address-file "$work/address" --data "$work/data" --gossip 127.0.0.1:0 --raft 127.0.0.1:0 --link 127.0.0.1:0 2>"$work/node.log" &
	pids+=($!)
	await test -s "$work/address"
	export KVCLUSTER_SERVER=$(<"$work/address")
	await "${kv[@]}" workers
	"${kv[@]}" mock --workers 2 --requests 20 --speedup 0 --model m --register "$KVCLUSTER_SERVER" --keep --stay --quiet >"$work/mock.log" 2>&1 &
	pids+=($!)
	# Every generated prompt starts with 16 zeros.
	scored() { "${kv[@]}" query --model m --tokens 0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0 | grep -E '^[12] +16 '; }
	await scored
	kill "${pids[@]}"
	wait "${pids[0]}" || fail "the node exited with $?"
	wait "${pids[1]}" || fail "the mock workers exited with $?"
}

(cd bin/dist && sha256sum --quiet --check SHA256SUMS)
for arch in "$@"; do
	archive=$work/archive-$arch root=$work/root-$arch
	mkdir "$archive"
	tar -xzf bin/dist/*-"$arch".tar.gz --strip-components 1 -C "$archive"
	dpkg-deb -x bin/dist/*_"$arch".deb "$root"
	cmp "$archive/kvcluster" "$root/usr/bin/kvcluster"
	grep -q '^ExecStart=/usr/bin/kvcluster ' "$root/lib/systemd/system/kvcluster.service" || fail "the packaged unit starts another binary"
	extra=$(readelf -d "$archive/kvcluster" | awk '/NEEDED/ && !/\[(libc|libm|libresolv|libpthread|libdl|ld-linux[^.]*)\.so/')
	[ -z "$extra" ] || fail "the $arch binary needs more than glibc: $extra"
	for component in go libzmq gcc-runtime $(go version -m "$archive/kvcluster" | awk '$1 == "dep" { print $2 }'); do
		[ -d "$archive/licenses/$component" ] && [ -d "$root/usr/share/doc/kvcluster/licenses/$component" ] || fail "no license of $component"
	done
	if [ "$arch" = "$(go env GOHOSTARCH)" ]; then
		demo "$archive/kvcluster"
		demo "$root/usr/bin/kvcluster"
		echo "$arch: the demo runs from the archive and from the package"
	else
		cpu=x86_64
		[ "$arch" != arm64 ] || cpu=aarch64
		emulate "$archive/kvcluster" $cpu
		echo "$arch: under qemu, a node indexes mock workers and scores a prompt"
	fi
done
