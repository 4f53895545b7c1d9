#!/usr/bin/env bash
# Builds deploy/Dockerfile as the image NAME, and runs the smoke test in it. It uses Docker if an engine
# responds, and otherwise buildah, which it installs if necessary.
#
# --stand-ins is for a machine that reaches no container registry. buildah then builds on base images that
# debootstrap makes, which needs root. That shows nothing about the real base images, and the image is not kept.
#
# usage: deploy/image.sh [--stand-ins] NAME
set -euo pipefail
cd "$(dirname "$0")/.."
stand_ins=false
if [ "${1:-}" = --stand-ins ]; then
	stand_ins=true
	shift
fi
image=${1:?usage: image.sh [--stand-ins] NAME}
smoke_volume=$PWD/deploy/smoke.sh:/smoke.sh:ro
smoke=(/smoke.sh /usr/local/bin/kvcluster)
mapfile -t bases < <(awk '$1 == "FROM" { print "docker.io/library/" $2 }' deploy/Dockerfile)
# This isolation needs no container runtime and no cgroup, so it also works inside a container.
export BUILDAH_ISOLATION=${BUILDAH_ISOLATION:-chroot}

with_docker() {
	docker build -f deploy/Dockerfile -t "$image" .
	docker run --rm --init --network none --entrypoint bash -v "$smoke_volume" "$image" "${smoke[@]}"
}

# with_buildah [BUILD_FLAG...] needs the base images in the store.
with_buildah() {
	local container status=0
	# The OCI format would drop the health check.
	buildah build --format docker --pull=never -f deploy/Dockerfile -t "$image" "$@" .
	container=$(buildah from --pull=never "$image")
	buildah run -v "$smoke_volume" "$container" -- bash "${smoke[@]}" || status=$?
	buildah rm "$container" >/dev/null
	return $status
}

# stand_in NAME DIRECTORY PLACE [DIRECTORY PLACE...] makes an image of the directories.
stand_in() {
	local name=$1 container
	shift
	container=$(buildah from scratch)
	while [ $# -gt 0 ]; do
		buildah add --quiet "$container" "$1" "$2"
		shift 2
	done
	buildah config --env PATH=/usr/local/go/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
		--env GOPROXY=file:///goproxy --env GOTOOLCHAIN=local "$container"
	buildah commit --quiet --rm --format docker "$container" "$name" >/dev/null
}

with_stand_ins() {
	local downloads=$PWD/bin/.machine
	[ "$(id -u)" -eq 0 ] || { echo "stand-in base images need root, to run debootstrap" >&2; exit 1; }
	deploy/setup.sh stand-ins
	deploy/machine/fetch.sh "$downloads" base golang

	# The stand-ins take the names of the real images, so they must stay out of the user's image store.
	store=$(mktemp -d -p "${TMPDIR:-/var/tmp}" kvcluster-image-XXXXXX)
	trap 'buildah rm --all >/dev/null; rm -rf --one-file-system "$store"' EXIT
	buildah() { command buildah --root "$store/root" --runroot "$store/run" "$@"; }

	stand_in "${bases[0]}" "$downloads/golang" / "$(go env GOROOT)" /usr/local/go
	stand_in "${bases[1]}" "$downloads/base" /
	with_buildah -v "$downloads/modules/cache/download:/goproxy:ro"
}

if $stand_ins; then
	with_stand_ins
	echo "the image passed the smoke test on STAND-INS for its base images, and was not kept"
elif timeout 20 docker info >/dev/null 2>&1; then
	with_docker
	echo "$image passed the smoke test, and is in Docker's image store"
else
	deploy/setup.sh buildah
	# Debian's buildah resolves a short name such as golang only in its store.
	for base in "${bases[@]}"; do
		buildah pull "$base"
	done
	with_buildah
	echo "$image passed the smoke test, and is in buildah's image store"
fi
