#!/usr/bin/env bash
# Runs TestKubernetes in private network and mount namespaces. There it has only a loopback
# interface, the chart's fixed ports are free, and a private /etc/hosts stands in for cluster DNS.
#
# usage: deploy/kubernetes.sh path/to/kvcluster
set -euo pipefail
bin=$(realpath "${1:?usage: kubernetes.sh path/to/kvcluster}")
cd "$(dirname "$0")"
./setup.sh kubernetes
tools=$(realpath ../bin)/.kubernetes
export PATH=$tools/bin:$PATH:/usr/sbin:/sbin

for tool in kube-apiserver kube-controller-manager etcd helm; do
	command -v $tool >/dev/null && continue
	if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
		echo "$tool is missing. Put kube-apiserver, kube-controller-manager, etcd and helm on PATH, or install micromamba, mamba or conda to get them from conda-forge." >&2
		exit 1
	fi
	"$conda" create -y -q -p "$tools" --override-channels -c conda-forge kubernetes-server=1.34 etcd kubernetes-helm
done

isolate=(unshare --net --mount)
[ "$(id -u)" -eq 0 ] || isolate+=(--map-root-user)
"${isolate[@]}" true || { echo "cannot create namespaces; run as root or allow unprivileged user namespaces" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
go test -tags ondemand -c -o "$work/test" .
# Release 1.2, from which the test upgrades.
mkdir "$work/previous"
git -C .. archive fdf198ef | tar -x -C "$work/previous"
go build -C "$work/previous" -o kvcluster ./cmd/kvcluster
# Outside this module, so that go.mod stays as it is.
upstream=sigs.k8s.io/gateway-api-inference-extension@v1.6.2
(cd "$work" && go mod download $upstream)
pool=$(go env GOMODCACHE)/$upstream/config/crd/bases/inference.networking.k8s.io_inferencepools.yaml
touch "$work/hosts"
"${isolate[@]}" sh -c 'ip link set lo up && mount --bind "$0" /etc/hosts && exec "$@"' "$work/hosts" \
	"$work/test" -test.run '^Test(ChartValues|Kubernetes|KubernetesDynamo)$' -test.v -test.timeout 30m -kubernetes.binary "$bin" -kubernetes.previous "$work/previous" -kubernetes.hosts "$work/hosts" -kubernetes.pool-definition "$pool"
