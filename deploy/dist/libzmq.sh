#!/usr/bin/env bash
# Builds a static libzmq from the distribution's source package. Debian's own libzmq.a needs
# Kerberos, which exists only as a shared library.
#
# usage: libzmq.sh DIRECTORY TRIPLET    The result is DIRECTORY/TRIPLET/libzmq.a.
set -euo pipefail
dir=$1 triplet=$2
[ ! -f "$dir/$triplet/libzmq.a" ] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
quiet() { "$@" >"$work/log" 2>&1 || { tail -n 20 "$work/log" >&2; echo "cannot build libzmq: $1 failed" >&2; exit 1; }; }

if [ ! -d "$dir/source" ]; then
	# Private package lists leave the system's apt configuration unchanged.
	mkdir -p "$dir" "$work"/{lists/partial,sources,cache}
	for file in /etc/apt/sources.list /etc/apt/sources.list.d/*.{list,sources}; do
		if grep -qsE '^[^#].*(/debian|/ubuntu|mirror\+file:)' "$file"; then
			sed -E '/^deb-src /d; s/^deb /deb-src /; s/^Types:.*/Types: deb-src/' "$file" >"$work/sources/${file##*/}"
		fi
	done
	apt=(apt-get -qq -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts="$work/sources" -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work/cache")
	"${apt[@]}" update >/dev/null 2>&1 || true # a third-party repository may have no sources
	(cd "$work" && quiet "${apt[@]}" source zeromq3)
	mv "$work"/zeromq3-*/ "$dir/source"
fi

echo "building libzmq for $triplet"
options=(-DCMAKE_C_COMPILER="$triplet-gcc" -DCMAKE_CXX_COMPILER="$triplet-g++" -DCMAKE_BUILD_TYPE=Release
	-DCMAKE_CXX_FLAGS_RELEASE="-O2 -ffile-prefix-map=$dir/source=libzmq" -DCMAKE_POSITION_INDEPENDENT_CODE=ON
	-DCMAKE_UNITY_BUILD=ON -DCMAKE_UNITY_BUILD_BATCH_SIZE=0 -DCMAKE_POLICY_VERSION_MINIMUM=3.5)
for feature in BUILD_SHARED BUILD_TESTS WITH_DOCS WITH_LIBSODIUM WITH_LIBBSD ENABLE_{DRAFTS,WS,CURVE,CPACK,PRECOMPILED}; do
	options+=("-D$feature=OFF")
done
if [ "$triplet" != "$(cc -dumpmachine)" ]; then
	# A cross build skips the checks for these features and would omit them.
	options+=(-DCMAKE_SYSTEM_NAME=Linux -DZMQ_HAVE_{EVENTFD_CLOEXEC,O_CLOEXEC,SOCK_CLOEXEC,SO_KEEPALIVE,TCP_KEEPCNT,TCP_KEEPIDLE,TCP_KEEPINTVL}=1)
fi
quiet cmake -S "$dir/source" -B "$work/build" "${options[@]}"
quiet cmake --build "$work/build" --target libzmq-static
install -D -m 0644 "$work/build/lib/libzmq.a" "$dir/$triplet/libzmq.a"
