#!/usr/bin/env bash
# Boots a test machine with systemd in namespaces, and runs test.sh in it. The machine has no network beyond its
# own, and its root user is unprivileged on the host. Downloads stay in bin/.machine. All else is in one temporary
# directory and one cgroup, which are removed at the end.
#
# usage: deploy/machine/run.sh [COMMAND...]    a command such as bash runs in place of test.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
[ "$(id -u)" -eq 0 ] || { echo "the test machine needs root, to map a range of user IDs and to create a cgroup" >&2; exit 1; }
deploy/setup.sh machine
downloads=$PWD/bin/.machine
deploy/machine/fetch.sh "$downloads"

work=$(mktemp -d -p "${TMPDIR:-/var/tmp}" kvcluster-machine-XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 711 "$work"
root=$work/root
echo "preparing $root"
cp -a "$downloads/node" "$root"
mkdir -p "$root"/{src,repo,goproxy,opt/kubernetes,roots}
cp -a "$downloads/base" "$downloads/golang" "$root/roots"
cp -r "$(go env GOROOT)" "$root/roots/golang/usr/local/go"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$root/src"
go test -tags ondemand -c -o "$root/usr/local/bin/e2e.test" ./chaos/e2e

[ $# -gt 0 ] || set -- /src/deploy/machine/test.sh
unshare --mount python3 deploy/machine/boot.py "$root" \
	--share "$downloads/repo" repo --share "$downloads/modules/cache/download" goproxy --share "$downloads/tools" opt/kubernetes -- "$@"
