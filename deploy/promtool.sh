#!/usr/bin/env bash
# Provides bin/promtool. It is extracted from Debian's package, because installing the
# package would also start a Prometheus server.
set -euo pipefail
cd "$(dirname "$0")/.."
[ ! -x bin/promtool ] || exit 0
mkdir -p bin
if installed=$(command -v promtool); then
	ln -sf "$installed" bin/promtool
	exit 0
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
download() {
	local package=prometheus
	! apt-cache show promtool 2>/dev/null | grep '^Filename:' >/dev/null || package=promtool # split out in Debian 13
	(cd "$work" && apt-get download -qq -o APT::Sandbox::User=root $package)
}
if ! download 2>/dev/null; then
	deploy/apt.sh
	download
fi
dpkg-deb -x "$work"/*.deb "$work/files"
install "$work/files/usr/bin/promtool" bin/promtool
