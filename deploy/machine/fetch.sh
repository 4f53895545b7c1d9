#!/usr/bin/env bash
# Downloads all that the test machine needs. No other step uses the network. Finished parts are kept.
#
#	base    a minimal Debian, which stands in for the image's base
#	golang  base with compilers, which stands in for the image's build stage
#	node    base with systemd, containerd and buildah
#	repo    the Debian packages that the Dockerfile installs
#	tools   Kubernetes, etcd, Helm and CoreDNS
#
# The Go modules of this checkout are always brought up to date, in modules.
#
# usage: deploy/machine/fetch.sh DIRECTORY [PART...]    parts in the order above; the default is all
set -euo pipefail
checkout=$(realpath "$(dirname "$0")/../..")
mkdir -p "${1:?usage: fetch.sh DIRECTORY [PART...]}"
cd "$1"
shift
[ $# -gt 0 ] || set -- base node golang repo tools
export PATH=$PATH:/usr/sbin:/sbin DEBIAN_FRONTEND=noninteractive

# Package scripts see no process of the host, and their mounts end with them.
isolated() { unshare --mount --pid --uts --ipc --fork --kill-child "$@"; }
apt_in() {
	isolated chroot "$1" apt-get -qq -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "${@:2}" >apt.log 2>&1 ||
		{ tail -n 20 apt.log >&2; exit 1; }
}

base() {
	isolated debootstrap --variant=minbase trixie "$1" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >/dev/null
	printf '#!/bin/sh\nexit 101\n' >"$1/usr/sbin/policy-rc.d" # installing a package starts no daemon
	chmod +x "$1/usr/sbin/policy-rc.d"
	cp /etc/hosts "$1/etc/hosts"
	apt_in "$1" update
	apt_in "$1" clean
}

golang() {
	cp -a base "$1"
	apt_in "$1" install gcc g++ libc6-dev
	apt_in "$1" clean
}

node() {
	cp -a base "$1"
	apt_in "$1" install systemd systemd-sysv dbus containerd runc buildah netavark containernetworking-plugins \
		iptables iproute2 openssl libzmq5 catatonit apt-utils python3
	apt_in "$1" clean
}

repo() {
	mkdir "$1"
	apt_in base install --download-only libzmq3-dev pkg-config ca-certificates libzmq5
	mv base/var/cache/apt/archives/*.deb "$1"
	isolated sh -c 'mount --bind "$0" node/mnt && chroot node sh -c "cd /mnt && apt-ftparchive packages . >Packages"' "$1"
}

tools() {
	if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
		echo "install micromamba, mamba or conda, which fetch Kubernetes from conda-forge" >&2
		exit 1
	fi
	"$conda" create -y -q -p "$PWD/$1" --override-channels -c conda-forge \
		kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd kubernetes-helm coredns
}

for part in "$@"; do
	[ -e $part.done ] && continue
	echo "fetching $part"
	rm -rf --one-file-system $part
	$part $part
	touch $part.done
done

modules=$PWD/modules
cd "$checkout"
GOPROXY=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY) GOMODCACHE=$modules GOTOOLCHAIN=local \
	"$(go env GOROOT)/bin/go" mod download -modcacherw
