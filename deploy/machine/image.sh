#!/usr/bin/env bash
# Builds deploy/Dockerfile on stand-ins for its base images, and installs the image's binary.
. "$(dirname "$0")/common.sh"
export BUILDAH_ISOLATION=chroot
path=PATH=/usr/local/go/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# commit DIRECTORY NAME [CONFIG...]
commit() {
	local container
	container=$(buildah from scratch)
	buildah add --quiet "$container" "$1" /
	buildah config --env $path "${@:3}" "$container"
	buildah commit --quiet --rm --format docker "$container" "$2" >/dev/null
}

for root in /roots/base /roots/golang; do
	rm -rf $root/etc/apt/sources.list.d/* $root/var/lib/apt/lists/*
	echo 'deb [trusted=yes] file:/repo ./' >$root/etc/apt/sources.list
done
mapfile -t bases < <(awk '$1 == "FROM" { print "docker.io/library/" $2 }' deploy/Dockerfile)
commit /roots/golang "${bases[0]}" --env GOPROXY=file:///goproxy --env GOTOOLCHAIN=local
commit /roots/base "${bases[1]}"
install -D /usr/bin/catatonit /roots/pause/catatonit
commit /roots/pause localhost/pause:test --entrypoint '["/catatonit", "-P"]'

echo "building the image"
buildah build --format docker --pull=never -v /repo:/repo:ro -v /goproxy:/goproxy:ro -f deploy/Dockerfile -t localhost/kvcluster:test . >/root/build.log 2>&1 ||
	{ tail -n 30 /root/build.log >&2; exit 1; }
for image in kvcluster pause; do
	buildah push --quiet localhost/$image:test docker-archive:/root/$image.tar:localhost/$image:test
done
install "$(buildah mount "$(buildah from --pull=never localhost/kvcluster:test)")/usr/local/bin/kvcluster" /usr/local/bin
