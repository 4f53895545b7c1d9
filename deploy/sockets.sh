#!/usr/bin/env bash
# Runs chaos/e2e/sockets in an emulated x86-64 host without a network. It has two sockets of two CPUs.
#
# usage: deploy/sockets.sh BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: sockets.sh BINARY}")
cd "$(dirname "$0")/.."
[ "$(uname -m)" = x86_64 ] || { echo "the guest runs this machine's programs, so run this on x86-64" >&2; exit 1; }
deploy/setup.sh sockets
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The kernel is only unpacked: installing it would change how this machine boots.
kernel=bin/.sockets/vmlinuz
if [ ! -f $kernel ]; then
	(cd "$work" && apt-get download -qq "$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ { print $2 }')") ||
		{ echo "cannot download Debian's cloud kernel; run apt-get update, or put a kernel at $kernel" >&2; exit 1; }
	dpkg-deb --fsys-tarfile "$work"/*.deb | tar -x -C "$work" ./boot
	install -D "$work"/boot/vmlinuz-* $kernel
fi

root=$work/root
mkdir -p "$root"/{bin,dev,proc,sys,tmp}
go test -tags ondemand -c -o "$root/bin/sockets.test" ./chaos/e2e/sockets
cp "$binary" "$root/bin/kvcluster"
cp "$(command -v busybox)" "$root/bin/"
{ ldd "$root"/bin/* 2>/dev/null || true; } | grep -oP '\s\K/\S+' | sort -u | xargs -r cp -L --parents -t "$root"
install /dev/stdin "$root/init" <<'END'
#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs tmp /tmp
mount -t cgroup2 cgroup /sys/fs/cgroup
echo +cpuset >/sys/fs/cgroup/cgroup.subtree_control
ip link set lo up
sockets.test -test.v -test.timeout 3m -guest
poweroff -f
END
(cd "$root" && find . | busybox cpio -o -H newc) >"$work/initrd"

# Without NUMA balancing, the kernel does not move pages that a node has misplaced.
# The guest's clock runs at an eighth of real time: on a busy machine, its timer interrupts would leave no time for work.
timeout --foreground 30m env LD_PRELOAD="$(faketime -m -f +0 printenv LD_PRELOAD)" FAKETIME='+0 x0.125' \
	qemu-system-x86_64 -accel tcg,thread=single -cpu Nehalem -nodefaults -nic none -display none -serial stdio -no-reboot \
	-m 2G -smp 4,sockets=2,cores=2 -kernel $kernel -initrd "$work/initrd" \
	-append 'console=ttyS0 quiet panic=-1 numa_balancing=disable mitigations=off tsc=reliable no_timer_check cryptomgr.notests' \
	-object memory-backend-ram,id=m0,size=1G -numa node,nodeid=0,cpus=0-1,memdev=m0 \
	-object memory-backend-ram,id=m1,size=1G -numa node,nodeid=1,cpus=2-3,memdev=m1 </dev/null | tee "$work/log"
grep -q '^PASS' "$work/log"
