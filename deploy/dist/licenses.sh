#!/usr/bin/env bash
# Collects the licenses of everything that is linked into the binary, for the current GOARCH.
#
# usage: licenses.sh LIBZMQ_SOURCE DESTINATION
set -euo pipefail
zmq=$1 out=$2
shopt -s nullglob nocaseglob

# copy FROM TO copies the license files of one directory.
copy() {
	local file
	for file in "$1"/{licen[sc]e,copying,notice,patents}*; do
		[[ ! -f $file || $file == *.go ]] || install -D -m 0644 "$file" "$out/$2/${file##*/}"
	done
}

mkdir -p "$out"
packages=$(go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}} {{$.Dir}}{{end}}{{end}}' ./cmd/kvcluster)
while read -r module _ root dir; do
	# A package may have a license of its own, in any directory up to the module's root.
	for (( ; ${#dir} >= ${#root}; )); do
		copy "$dir" "$module${dir#"$root"}"
		dir=${dir%/*}
	done
	[ -n "$(find "$out/$module" -maxdepth 1 -type f 2>/dev/null)" ] || { echo "module $module has no license file" >&2; exit 1; }
done <<<"$packages"

copy "$(go env GOROOT)" go
[ -d "$out/go" ] || { echo "$(go env GOROOT) has no LICENSE; build releases with a toolchain from go.dev" >&2; exit 1; }
copy "$zmq" libzmq
install -m 0644 "$zmq/debian/copyright" "$out/libzmq/copyright"
gcc=$(cc -dumpversion)
install -D -m 0644 "/usr/share/doc/gcc-$gcc-base/copyright" "$out/gcc-runtime/copyright"
install -m 0644 /usr/share/common-licenses/GPL-3 "$out/gcc-runtime/"

{
	echo "kvcluster contains these components, unmodified. go mod download MODULE@VERSION fetches"
	echo "a module's source, and apt-get source zeromq3=VERSION fetches that of libzmq."
	echo
	echo "go $(go env GOVERSION)"
	echo "libzmq $(dpkg-parsechangelog -l "$zmq/debian/changelog" -S Version)"
	echo "gcc-runtime $gcc (libstdc++ and libgcc)"
	cut -d' ' -f1,2 <<<"$packages" | sort -u
} >"$out/README"
