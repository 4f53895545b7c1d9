#!/usr/bin/env bash
# Installs the system packages that the build needs, if they are missing. Works as
# root or with sudo; where apt is not there it says what to install.
set -euo pipefail

missing=()
command -v pkg-config >/dev/null || missing+=(pkg-config)
command -v cc >/dev/null || command -v gcc >/dev/null || missing+=(gcc libc6-dev)
pkg-config --exists libzmq 2>/dev/null || missing+=(libzmq3-dev)
if [ "${1:-}" = python ]; then
	python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
fi
if [ "${1:-}" = chromium ]; then
	command -v chromium >/dev/null || missing+=(chromium fonts-dejavu-core)
fi
if [ "${1:-}" = rust ] && ! command -v cargo >/dev/null; then
	# Rust 1.85 is needed, which Debian 12 has only under another name.
	if grep -qs '^12\.' /etc/debian_version; then missing+=(cargo-web); else missing+=(cargo); fi
fi
if [ "${1:-}" = dist ]; then # $2 is the target's GNU triplet
	command -v cmake >/dev/null || missing+=(cmake)
	command -v dpkg-source >/dev/null || missing+=(dpkg-dev)
	if [ "${2%%-*}" = "$(uname -m)" ]; then
		command -v "$2-g++" >/dev/null || missing+=(g++)
	else
		command -v "$2-g++" >/dev/null || missing+=("g++-${2//_/-}")
		command -v "qemu-${2%%-*}" >/dev/null || missing+=(qemu-user)
	fi
fi
if [ "${1:-}" = arm64 ]; then
	command -v qemu-aarch64 >/dev/null || missing+=(qemu-user)
fi
if [ "${1:-}" = kubernetes ] || [ "${1:-}" = namespaces ] || [ "${1:-}" = chaos ] || [ "${1:-}" = readme ]; then
	PATH=$PATH:/usr/sbin:/sbin command -v ip >/dev/null || missing+=(iproute2)
fi
if [ "${1:-}" = mooncake ]; then
	for library in libibverbs.so.1:libibverbs1 libmlx5.so.1:ibverbs-providers libnuma.so.1:libnuma1 libcurl.so.4:libcurl4; do
		PATH=$PATH:/usr/sbin:/sbin ldconfig -p | grep -F "${library%:*}" >/dev/null || missing+=("${library#*:}")
	done
fi
if [ "${1:-}" = machine ]; then
	PATH=$PATH:/usr/sbin:/sbin command -v debootstrap >/dev/null || missing+=(debootstrap)
	command -v nsenter >/dev/null || missing+=(util-linux)
	command -v python3 >/dev/null || missing+=(python3)
	command -v ps >/dev/null || missing+=(procps)
fi
if [ "${1:-}" = buildah ] || [ "${1:-}" = stand-ins ]; then
	command -v buildah >/dev/null || missing+=(buildah ca-certificates uidmap)
fi
if [ "${1:-}" = stand-ins ]; then
	PATH=$PATH:/usr/sbin:/sbin command -v debootstrap >/dev/null || missing+=(debootstrap)
fi
if [ "${1:-}" = sockets ]; then
	command -v qemu-system-x86_64 >/dev/null || missing+=(qemu-system-x86)
	command -v busybox >/dev/null || missing+=(busybox-static)
	command -v faketime >/dev/null || missing+=(faketime)
fi
if [ "${1:-}" = readme ]; then
	command -v curl >/dev/null || missing+=(curl)
fi
if [ "${1:-}" = chaos ]; then
	PATH=$PATH:/usr/sbin:/sbin command -v nft >/dev/null || missing+=(nftables)
	command -v nsenter >/dev/null || missing+=(util-linux)
fi

if ! command -v go >/dev/null; then
	echo "kvcluster needs Go 1.26 or newer: https://go.dev/doc/install" >&2
	exit 1
fi
[ ${#missing[@]} -eq 0 ] && exit 0

if ! command -v apt-get >/dev/null; then
	echo "These are missing and apt-get is not here to install them: ${missing[*]}" >&2
	echo "Install the C compiler, pkg-config and the libzmq development files of your system, then run make again." >&2
	exit 1
fi
echo "installing: ${missing[*]}"
exec "$(dirname "$0")/apt.sh" "${missing[@]}"
