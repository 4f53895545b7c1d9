#!/usr/bin/env bash
# Builds an archive and a Debian package per architecture, and SHA256SUMS, in bin/dist.
# The binary needs only glibc. If MAX_GLIBC is set, the build fails if it needs a newer version.
#
# usage: build.sh VERSION ARCH...
set -euo pipefail
cd "$(dirname "$0")/../.."
version=$1
shift
out=$PWD/bin/dist zmq=$PWD/bin/.libzmq
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH

# A Debian version starts with a digit, and ~ sorts a prerelease first.
deb_version=$(sed 's/^v//; s/-/~/g' <<<"$version")
# The packages ship the standard library, so they need the patched toolchain even without make.
export GOTOOLCHAIN=${GOTOOLCHAIN:-$(sed -n 's/^toolchain //p' go.mod)}

binary() {
	local libzmq=$zmq/$triplet pkgconfig=$work/pkgconfig
	deploy/dist/libzmq.sh "$zmq" "$triplet"
	mkdir -p "$pkgconfig"
	printf 'Name: libzmq\nDescription: static\nVersion: 4\nCflags: -I%s\nLibs: -lzmq\n' "$zmq/source/include" >"$pkgconfig/libzmq.pc"
	echo "building kvcluster for $GOARCH"
	[ "$triplet" = "$(cc -dumpmachine)" ] || local -x CC=$triplet-gcc
	PKG_CONFIG_PATH=$pkgconfig go build -trimpath -o "$1" \
		-ldflags "-s -w -X main.version=$version -extldflags '-L$libzmq -l:libstdc++.a -static-libgcc -lm -Wl,--gc-sections'" ./cmd/kvcluster
}

package() {
	local from=$1 root=$work/deb-$GOARCH glibc
	glibc=$(readelf -V "$from/kvcluster" | grep -oE 'GLIBC_[0-9.]+' | cut -d_ -f2 | sort -V | tail -n 1)
	echo "the $GOARCH binary needs glibc $glibc or newer; build on an older system to lower that"
	if ! dpkg --compare-versions "$glibc" le "${MAX_GLIBC:-$glibc}"; then
		echo "glibc $glibc is newer than MAX_GLIBC=$MAX_GLIBC" >&2
		exit 1
	fi
	install -D "$from/kvcluster" "$root/usr/bin/kvcluster"
	install -D -m 0644 LICENSE "$root/usr/share/doc/kvcluster/copyright"
	cp -r "$from/licenses" "$root/usr/share/doc/kvcluster/"
	deploy/dist/files.sh "$root/usr/share/kvcluster"
	install -D -m 0644 deploy/node.env "$root/etc/kvcluster/node.env"
	install -d "$root/lib/systemd/system" "$root/DEBIAN"
	for unit in kvcluster{,@}.service kvcluster.socket; do
		sed 's|/usr/local/bin/|/usr/bin/|' "deploy/$unit" >"$root/lib/systemd/system/$unit"
	done
	install deploy/dist/debian/{postinst,prerm,postrm} "$root/DEBIAN/"
	echo /etc/kvcluster/node.env >"$root/DEBIAN/conffiles"
	sed "s/@VERSION@/$deb_version/; s/@ARCH@/$GOARCH/; s/@GLIBC@/$glibc/; s/@SIZE@/$(du -sk "$root" | cut -f1)/" deploy/dist/debian/control >"$root/DEBIAN/control"
	dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$out/kvcluster_${deb_version}_$GOARCH.deb" >/dev/null
}

rm -rf "$out"
mkdir -p "$out"
export CGO_ENABLED=1 GOARCH
for GOARCH in "$@"; do
	case $GOARCH in
	amd64) triplet=x86_64-linux-gnu ;;
	arm64) triplet=aarch64-linux-gnu ;;
	*) echo "unsupported architecture '$GOARCH': expected amd64 or arm64" >&2; exit 2 ;;
	esac
	deploy/setup.sh dist "$triplet"
	name=kvcluster-$version-linux-$GOARCH
	binary "$work/$name/kvcluster"
	cp LICENSE "$work/$name/"
	deploy/dist/files.sh "$work/$name"
	deploy/dist/licenses.sh "$zmq/source" "$work/$name/licenses"
	tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -czf "$out/$name.tar.gz" "$name"
	package "$work/$name"
done
(cd "$out" && sha256sum -- *.tar.gz *.deb | tee SHA256SUMS)
